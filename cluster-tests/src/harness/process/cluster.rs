//! Several `quorate serve` processes that form one cluster on loopback.
//!
//! Starting a cluster returns only once every node has accepted a write.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{FORM_DEADLINE, Node, NodeOptions, binary, free_addresses, keygen, wait_for};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes that run, in the order of their start.
    pub nodes: Vec<Node>,
    /// The path of the `quorate` binary.
    pub program: PathBuf,
    /// The directory for logs and configuration.
    pub folder: TempDir,
    /// The options of each node, in the order of `nodes`.
    pub options: Vec<NodeOptions>,
}

impl Cluster {
    /// Starts `count` nodes and waits until each serves reads and writes.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn start(count: usize) -> Outcome<Self> {
        Self::start_with(count, |_, _, _| Ok(())).await
    }

    /// Starts `count` nodes. `adapt` receives each node's index and options, and the cluster's
    /// folder.
    ///
    /// # Errors
    /// As [`Cluster::start`], or when `adapt` fails.
    pub async fn start_with<F>(count: usize, mut adapt: F) -> Outcome<Self>
    where
        F: FnMut(usize, &mut NodeOptions, &Path) -> Outcome,
    {
        let program = binary()?;
        let mut folder = tempfile::tempdir()?;
        folder.disable_cleanup(std::env::var_os("QUORATE_TEST_KEEP").is_some());
        let secret_file = folder.path().join("secret");
        std::fs::write(&secret_file, keygen(&program)?)?;
        restrict(&secret_file)?;
        let listens = free_addresses(count)?;
        let mut options = Vec::new();
        for (index, listen) in listens.iter().enumerate() {
            let mut line = NodeOptions {
                name: format!("n{}", index + 1),
                listen: Some(*listen),
                seeds: if count > 1 { listens.clone() } else { Vec::new() },
                bootstrap_expect: (count > 1).then_some(count),
                secret_file: Some(secret_file.clone()),
                ..NodeOptions::default()
            };
            adapt(index, &mut line, folder.path())?;
            options.push(line);
        }
        let mut cluster = Self { nodes: Vec::new(), program, folder, options };
        cluster.restart().await?;
        Ok(cluster)
    }

    /// Kills any running nodes, starts all nodes, and waits until they serve.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn restart(&mut self) -> Outcome {
        self.nodes.clear();
        let spawn = |options| Node::spawn(&self.program, options, self.folder.path());
        let processes: Vec<_> = self.options.iter().map(spawn).collect::<Outcome<_>>()?;
        for process in processes {
            self.nodes.push(Node::ready(process, FORM_DEADLINE).await?);
        }
        for node in &self.nodes {
            node.wait_until_serving().await?;
        }
        Ok(())
    }

    /// Returns the options for a new node that has all existing nodes as seeds.
    #[must_use]
    pub fn join_options(&self, name: &str) -> NodeOptions {
        NodeOptions {
            name: name.to_owned(),
            listen: None,
            seeds: self.options.iter().filter_map(|options| options.listen).collect(),
            bootstrap_expect: None,
            ..self.options.first().cloned().unwrap_or_default()
        }
    }

    /// Starts one more node, and waits for its ready line.
    ///
    /// # Errors
    /// When the node is not ready within [`FORM_DEADLINE`].
    pub async fn join(&mut self) -> Outcome {
        self.join_with("always").await
    }

    /// Starts a light node, and waits until it serves.
    ///
    /// # Errors
    /// When the node does not serve within [`FORM_DEADLINE`].
    pub async fn join_light(&mut self) -> Outcome {
        self.join_with("never").await?;
        self.nodes[self.nodes.len() - 1].wait_until_serving().await
    }

    async fn join_with(&mut self, copy: &str) -> Outcome {
        let mut options = self.join_options(&format!("n{}", self.options.len() + 1));
        options.listen = free_addresses(1)?.pop();
        options.environment.insert("QUORATE_COPY".to_owned(), copy.to_owned());
        self.nodes.push(Node::start(&self.program, &options, self.folder.path()).await?);
        self.options.push(options);
        Ok(())
    }

    /// Adds a process with an embedded node, owned by the caller, and waits until it serves.
    ///
    /// # Errors
    /// When the node does not serve within [`FORM_DEADLINE`].
    pub async fn join_embedded(&self, name: &str) -> Outcome<Node> {
        let options = NodeOptions { is_embedded: true, ..self.join_options(name) };
        let node = Node::start(&self.program, &options, self.folder.path()).await?;
        node.wait_until_serving().await.map(|()| node)
    }

    /// Starts a node inside this process as a member, and waits until it is ready.
    ///
    /// # Errors
    /// When the node is not ready within [`FORM_DEADLINE`].
    pub async fn join_in_process(&self, mut config: quorate::Config) -> Outcome<quorate::Node> {
        config.node.listen = SocketAddr::from(([127, 0, 0, 1], 0));
        config.node.seeds = self.nodes.iter().map(|node| node.cluster.to_string()).collect();
        config.cluster.secret_file = Some(self.folder.path().join("secret"));
        let node = Box::pin(quorate::Node::start(config)).await;
        let node = node.map_err(|error| Failure::new(error.to_string()))?;
        let ready = tokio::time::timeout(FORM_DEADLINE, node.ready()).await;
        ready.map_err(|_| Failure::new("the node inside this process does not get ready"))?;
        Ok(node)
    }

    /// Returns the nodes' endpoints, with slots numbered from 1.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.nodes.iter().zip(1..).map(|(node, slot)| node.endpoint(slot)).collect()
    }

    /// Waits until every node reports three voters, or all nodes of a smaller cluster.
    ///
    /// # Errors
    /// When that takes longer than [`FORM_DEADLINE`].
    pub async fn wait_for_voters(&self) -> Outcome {
        let count = self.nodes.len().min(3);
        wait_for("all to vote", FORM_DEADLINE, || async {
            for node in &self.nodes {
                let status = node.status().await?;
                let voters = status.get("voters").and_then(serde_json::Value::as_array);
                if voters.map(Vec::len) != Some(count) {
                    return Err(Failure::new(format!("the voters are {voters:?}")));
                }
            }
            Ok(())
        })
        .await
    }

    /// Returns the RESP addresses of all nodes.
    #[must_use]
    pub fn resp(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.resp).collect()
    }

    /// Returns the leader's index in `nodes`.
    ///
    /// # Errors
    /// When no node leads within [`FORM_DEADLINE`].
    pub async fn leader(&self) -> Outcome<usize> {
        wait_for("a leader", FORM_DEADLINE, || async {
            for (index, node) in self.nodes.iter().enumerate() {
                let status = node.status().await?;
                if status.pointer("/raft/role").and_then(|role| role.as_str()) == Some("leader") {
                    return Ok(index);
                }
            }
            Err(Failure::new("no node says that it leads"))
        })
        .await
    }
}

/// Does nothing, because files have no mode on Windows.
#[cfg(not(unix))]
pub(super) fn restrict(_path: &Path) -> Outcome {
    Ok(())
}

/// Makes the secret file readable only by its owner.
#[cfg(unix)]
pub(super) fn restrict(path: &Path) -> Outcome {
    use std::os::unix::fs::PermissionsExt;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?)
}
