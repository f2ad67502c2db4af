//! One `quorate serve` process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Process, wait_for};
use crate::harness::client::Client;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::network::Network;

/// Finds the `quorate` program beside this test program, and builds it if it is missing or out of
/// date. `QUORATE_BIN` names another one.
///
/// # Errors
/// When the build fails.
pub fn binary() -> Outcome<PathBuf> {
    if let Some(path) = std::env::var_os("QUORATE_BIN") {
        return Ok(PathBuf::from(path));
    }
    let current_exe = std::env::current_exe()?;
    // target/<profile>/cluster-tests or target/<profile>/build/<package>/<hash>/out/<test>
    let is_test = current_exe.parent().is_some_and(|folder| folder.ends_with("out"));
    let folder = current_exe.ancestors().nth(if is_test { 5 } else { 1 });
    let folder = folder.ok_or_else(|| Failure::new("the test program lies in no folder"))?;
    let program = folder.join("quorate").with_extension(std::env::consts::EXE_EXTENSION);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let newest = newest_mtime(&root.join("src"))?.max(modified(&root.join("Cargo.toml")));
    if modified(&program) < newest {
        print_notice(&format!("{} is missing or out of date: building it", program.display()));
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut build = Command::new(cargo);
        build.current_dir(&root).args([
            "build",
            "--quiet",
            // Build the workspace, so that dependencies keep their features and are not rebuilt.
            "--workspace",
            "--bins",
        ]);
        if folder.ends_with("release") {
            build.arg("--release");
        }
        if !build.status()?.success() {
            return Err(Failure::new("`cargo build --bin quorate` failed"));
        }
        // Cargo may leave the binary untouched, so mark it as up to date. Open it read-only, since
        // a running program cannot be opened for writing (ETXTBSY). Only Windows needs write
        // access.
        std::fs::File::options()
            .read(true)
            .write(cfg!(windows))
            .open(&program)?
            .set_modified(newest)?;
    }
    Ok(program)
}

#[expect(clippy::print_stderr, reason = "the person at the terminal must know what the pause is")]
fn print_notice(text: &str) {
    eprintln!("{text}");
}

fn modified(path: &Path) -> SystemTime {
    std::fs::metadata(path).and_then(|data| data.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

fn newest_mtime(folder: &Path) -> Outcome<SystemTime> {
    let mut latest = modified(folder);
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let time = if entry.file_type()?.is_dir() {
            newest_mtime(&entry.path())?
        } else {
            modified(&entry.path())
        };
        latest = latest.max(time);
    }
    Ok(latest)
}

/// Makes a cluster secret with `quorate keygen`.
///
/// # Errors
/// When the program fails or prints nothing.
pub fn keygen(program: &Path) -> Outcome<String> {
    let output = Command::new(program).arg("keygen").output()?;
    let secret = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() && !secret.trim().is_empty() {
        Ok(secret)
    } else {
        Err(Failure::new(format!("keygen: {}", String::from_utf8_lossy(&output.stderr))))
    }
}

/// The command line of one node.
#[derive(Debug, Clone, Default)]
pub struct NodeOptions {
    /// `--name`, and the name of its files.
    pub name: String,
    /// `--listen`
    pub listen: Option<SocketAddr>,
    /// `--seed`, several times
    pub seeds: Vec<SocketAddr>,
    /// `--bootstrap-expect`
    pub bootstrap_expect: Option<usize>,
    /// `--secret-file`
    pub secret_file: Option<PathBuf>,
    /// `--resp`; a free loopback port if not given
    pub resp: Option<String>,
    /// `--http`; a free loopback port if not given
    pub http: Option<String>,
    /// Further arguments
    pub extra_args: Vec<String>,
    /// Additional environment variables.
    pub environment: BTreeMap<String, String>,
    /// Limit on open files (`ulimit -n`).
    pub files_max: Option<u64>,
    /// Limit on memory in bytes (`ulimit -d`).
    pub data_max: Option<u64>,
    /// Whether to run `cluster-tests embedded` instead of `quorate serve`.
    pub is_embedded: bool,
    /// Another program to run, with the arguments that come before the flags.
    pub program: Option<(PathBuf, Vec<String>)>,
    /// `--data-dir`
    pub data_folder: Option<PathBuf>,
    /// Whether the node has no data folder, even in a durable cluster.
    pub is_in_memory: bool,
    /// The value of `QUORATE_COPY`.
    pub copy: Option<String>,
    /// The slot whose network namespace the node runs in.
    pub namespace: Option<usize>,
}

impl NodeOptions {
    /// Writes `text` to a file in `folder` and passes it as `--config`.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn configure(&mut self, folder: &Path, text: &str) -> Outcome {
        let file = folder.join(format!("{}.toml", self.name));
        self.extra_args.extend(["--config".to_owned(), file.display().to_string()]);
        Ok(std::fs::write(file, text)?)
    }

    /// Returns the command-line arguments.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        let verb = if self.is_embedded { "embedded" } else { "serve" };
        let mut line = self.program.clone().map_or_else(|| vec![verb.to_owned()], |it| it.1);
        let mut add = |flag: &str, value: String| line.extend([flag.to_owned(), value]);
        add("--name", self.name.clone());
        let listen =
            self.listen.map_or_else(|| "127.0.0.1:0".to_owned(), |listen| listen.to_string());
        add("--listen", listen);
        for seed in &self.seeds {
            add("--seed", seed.to_string());
        }
        if let Some(count) = self.bootstrap_expect {
            add("--bootstrap-expect", count.to_string());
        }
        if let Some(file) = &self.secret_file {
            add("--secret-file", file.display().to_string());
        }
        if let Some(folder) = &self.data_folder {
            add("--data-dir", folder.display().to_string());
        }
        add("--resp", self.resp.clone().unwrap_or_else(|| "127.0.0.1:0".into()));
        add("--http", self.http.clone().unwrap_or_else(|| "127.0.0.1:0".into()));
        line.extend(self.extra_args.iter().cloned());
        line
    }
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    /// The process.
    pub process: Process,
    /// The node ID, from the ready line.
    pub id: String,
    /// The address for traffic between nodes.
    pub cluster: SocketAddr,
    /// The address of the Redis port.
    pub resp: SocketAddr,
    /// The address of the HTTP port.
    pub http: SocketAddr,
}

impl Node {
    /// Starts a process without waiting for it.
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn spawn(program: &Path, options: &NodeOptions, folder: &Path) -> Outcome<Process> {
        let current_exe = std::env::current_exe()?;
        let program = match &options.program {
            Some((other, _)) => other,
            None if options.is_embedded => &current_exe,
            None => program,
        };
        let mut command = match options.namespace {
            Some(slot) => Network::command(slot, program),
            None => super::command(program, options.files_max, options.data_max),
        };
        command.args(options.arguments()).envs(&options.environment).current_dir(folder);
        command.envs(options.copy.iter().map(|copy| ("QUORATE_COPY", copy)));
        // The embedding program uses glibc's allocator, which retains less with one arena.
        command.envs(options.is_embedded.then_some(("MALLOC_ARENA_MAX", "1")));
        Process::start(&options.name, command, folder)
    }

    /// Waits for the ready line of `process`.
    ///
    /// # Errors
    /// When the process exits, or prints no ready line within `timeout`.
    pub async fn ready(mut process: Process, timeout: Duration) -> Outcome<Self> {
        let line = wait_for("the ready line", timeout, || {
            let line =
                process.output().lines().find(|line| line.starts_with("ready ")).map(str::to_owned);
            let ended = process.try_wait().ok().flatten();
            async move {
                match (line, ended) {
                    (Some(line), _) => Ok(Ok(line)),
                    (None, Some(status)) => Ok(Err(Failure::new(format!("ended with {status}")))),
                    (None, None) => Err(Failure::new("not yet")),
                }
            }
        })
        .await
        .and_then(|result| result)
        .map_err(|failure| Failure::new(format!("{failure}; {}", process.log_tail())))?;
        let field = |name: &str| {
            let value =
                line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            value.ok_or_else(|| Failure::new(format!("no {name}= in the ready line: {line}")))
        };
        let address = |name: &str| {
            let text = field(name)?;
            text.parse().map_err(|_| Failure::new(format!("{name}={text} is no address")))
        };
        let (id, cluster) = (field("node")?.to_owned(), address("cluster")?);
        let (resp, http) = (address("resp")?, address("http")?);
        Ok(Self { process, id, cluster, resp, http })
    }

    /// Starts a node and waits for its ready line.
    ///
    /// # Errors
    /// As [`Node::spawn`] and [`Node::ready`].
    pub async fn start(program: &Path, options: &NodeOptions, folder: &Path) -> Outcome<Self> {
        Self::ready(Self::spawn(program, options, folder)?, super::FORM_DEADLINE).await
    }

    /// Waits until the node accepts a write.
    ///
    /// # Errors
    /// When that takes longer than [`super::FORM_DEADLINE`].
    pub async fn wait_until_serving(&self) -> Outcome {
        let served = wait_for("a first write", super::FORM_DEADLINE, || async {
            let mut client = self.client().await?;
            for line in ["SET cluster-tests:ready 1", "DEL cluster-tests:ready"] {
                if let Some(text) = client.ask(line).await?.error_text() {
                    return Err(Failure::new(text));
                }
            }
            Ok(())
        });
        served
            .await
            .map_err(|failure| Failure::new(format!("{failure}; {}", self.process.log_tail())))
    }

    /// Returns this node's endpoint, labelled with `slot`.
    #[must_use]
    pub fn endpoint(&self, slot: usize) -> Endpoint {
        Endpoint { slot, id: self.id.clone(), resp: self.resp, http: self.http, password: None }
    }

    /// Connects to the Redis port.
    ///
    /// # Errors
    /// When the connection fails.
    pub async fn client(&self) -> Outcome<Client> {
        Client::connect(self.resp).await
    }

    /// Fetches `/status`.
    ///
    /// # Errors
    /// When the request fails or the body is not JSON.
    pub async fn status(&self) -> Outcome<Value> {
        status(self.http).await
    }
}

/// Fetches `/status` from the node at `http`.
///
/// # Errors
/// When the request fails or the body is not JSON.
pub async fn status(http: SocketAddr) -> Outcome<Value> {
    let (code, body) = http_get(http, "/status").await?;
    if code != 200 {
        return Err(Failure::new(format!("/status answers {code}: {body}")));
    }
    serde_json::from_str(&body).map_err(|error| Failure::new(format!("/status: {error}: {body}")))
}

/// The password of the nodes in a private network, as a Basic login. Other nodes ignore it.
const LOGIN: &str = "Om9ubHkgZm9yIHRlc3RzIG9uIGEgcHJpdmF0ZSBuZXR3b3Jr";

/// Sends a GET request and returns the status code and body.
///
/// # Errors
/// When there is no complete answer within five seconds.
pub async fn http_get(address: SocketAddr, path: &str) -> Outcome<(u16, String)> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Basic {LOGIN}\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        Ok::<_, std::io::Error>(String::from_utf8_lossy(&answer).into_owned())
    };
    let answer = tokio::time::timeout(Duration::from_secs(5), exchange)
        .await
        .map_err(|_| Failure::new(format!("http://{address}{path} does not answer")))??;
    let code = answer.split(' ').nth(1).and_then(|code| code.parse().ok());
    match (code, answer.split_once("\r\n\r\n")) {
        (Some(code), Some((_, body))) => Ok((code, body.to_owned())),
        _ => Err(Failure::new(format!("http://{address}{path} answers {answer}"))),
    }
}
