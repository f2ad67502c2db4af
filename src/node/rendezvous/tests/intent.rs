//! Tests that a process serves the cluster that its user means, with the state that the machine has,
//! or refuses to start.

use std::fs;
use std::net::UdpSocket;

use quorate_base::variables::Variables;

use super::*;

/// A user's home, with a state folder and a temporary one.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn variables(&self, more: &[(&str, &str)]) -> Variables {
        let path = |name| self.0.path().join(name).display().to_string();
        let (state, temporary) = (path("state"), path(""));
        let own = [("XDG_STATE_HOME", &*state), ("TMPDIR", &*temporary), ("TMP", &*temporary)];
        let all = own.iter().chain(more).map(|(name, value)| (name.to_string(), value.to_string()));
        Variables::new(all.collect())
    }

    async fn start(&self, options: Options, more: &[(&str, &str)]) -> Result<Node, String> {
        let start = Box::pin(options.start("game", Config::default()));
        let started = timeout(TEST_TIMEOUT * 2, self.variables(more).scope(start)).await;
        started.expect("it takes too long").map_err(|error| error.to_string())
    }

    /// Starts a process that must find `keys`, lets it add `key`, and stops it.
    async fn run(&self, more: &[(&str, &str)], keys: &[&str], key: &str) {
        let node = self.start(Options::default(), more).await.unwrap();
        for key in keys {
            assert!(has_key(&node, key).await, "{key} is lost with {more:?}");
        }
        set(&node, key).await;
        node.leave().await;
    }

    async fn assert_refuses(&self, more: &[(&str, &str)], remedy: &str) {
        let error = self.start(Options::default(), more).await.unwrap_err();
        assert!(error.contains(remedy), "{error}");
    }

    fn permanent(&self) -> PathBuf {
        self.0.path().join("state/quorate")
    }

    fn temporary(&self) -> PathBuf {
        self.variables(&[]).with(Place::default_folder).unwrap()
    }
}

/// Returns a URL that lists only this machine.
fn url(secret: char) -> String {
    let address = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    format!("quorate://{}@{address}", secret.to_string().repeat(64))
}

const PRODUCTION: (&str, &str) = ("NODE_ENV", "production");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn production_needs_a_url_or_one_machine_until_the_cluster_exists() {
    let home = Home::new();
    home.assert_refuses(&[PRODUCTION], "QUORATE_ONE_MACHINE").await;
    home.assert_refuses(&[("QUORATE_ONE_MACHINE", "perhaps")], "true or false").await;
    home.run(&[PRODUCTION, ("QUORATE_ONE_MACHINE", "true")], &[], "kept").await;
    home.run(&[PRODUCTION], &["kept"], "more").await;
    let declared = Home::new().start(Options::default().one_machine(), &[PRODUCTION]).await;
    declared.unwrap().leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_url_takes_the_state_along_and_is_then_required() {
    let home = Home::new();
    let [right, other] = ['a', 'b'].map(url);
    home.run(&[], &[], "alone").await;
    home.run(&[("QUORATE_URL", &right), ("QUORATE_ONE_MACHINE", "true")], &["alone"], "fleet")
        .await;
    home.assert_refuses(&[], "quorate reset").await;
    home.assert_refuses(&[("QUORATE_ONE_MACHINE", "true")], "quorate reset").await;
    home.assert_refuses(&[("QUORATE_URL", &other)], "both secrets").await;
    home.assert_refuses(&[("QUORATE_URL", &format!("{right}/named"))], "put /game after").await;
    let node = home.start(Options::default(), &[("QUORATE_URL", &right)]).await.unwrap();
    assert!(has_key(&node, "fleet").await);
    node.command(command("DEL alone")).await.unwrap();
    node.leave().await;
    let node = home.start(Options::default(), &[("QUORATE_URL", &right)]).await.unwrap();
    assert!(!has_key(&node, "alone").await, "the former state is taken only once");
    node.leave().await;
}

#[tokio::test]
async fn a_url_that_conflicts_with_the_own_secret_is_refused() {
    let (_temp, folder) = folder();
    let mut config = Config::default();
    config.cluster.secret = Some(quorate_net::transport::Secret::generate([1; 32]));
    let options = Options::default().folder(&folder).url(url('a').parse().unwrap());
    let error = options.start("game", config).await.unwrap_err();
    assert!(error.is_configuration() && error.to_string().contains("secret"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_belongs_to_one_project_and_its_releases() {
    let home = Home::new();
    let project = |name: &str, folder: &str| {
        let folder = home.0.path().join(folder);
        fs::create_dir_all(&folder).unwrap();
        let project = serde_json::json!({ "name": name, "folder": folder });
        Options::default().project(serde_json::from_value(project).unwrap())
    };
    for (options, is_admitted) in [
        (project("chess", "releases/1"), true),
        (project("poker", "releases/2"), false),
        (project("chess", "releases/2"), true),
        (project("chess", "releases/next"), true),
        (project("renamed", "releases/next"), true),
        (project("chess", "releases/next"), true),
        (project("chess", "from-the-same-template"), false),
        (project("chess", "green").one_machine(), true),
        (Options::default().project(Project::named("chess")), true),
    ] {
        match home.start(options.clone(), &[]).await {
            Ok(node) if is_admitted => node.leave().await,
            Err(error) if !is_admitted => {
                assert!(error.contains("belongs to the project"), "{error}")
            }
            other => panic!("{options:?}: {:?}", other.err()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_in_the_temporary_folder_is_joined_and_then_moves() {
    let home = Home::new();
    let old = join(&home.temporary()).await;
    set(&old, "old").await;
    let new = home.start(Options::default(), &[PRODUCTION]).await.unwrap();
    assert_one_cluster(&[old.clone(), new.clone()]);
    old.leave().await;
    set(&new, "new").await;
    new.leave().await;
    home.run(&[], &["old", "new"], "later").await;
    assert!(!cluster_dir(&home.temporary()).has_state(Duration::MAX));
    fs::remove_dir_all(home.temporary()).unwrap();
    home.run(&[], &["old", "new", "later"], "last").await;
    // A rollback begins another cluster there.
    join(&home.temporary()).await.leave().await;
    home.assert_refuses(&[], "two states").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_state_folder_the_temporary_one_serves_until_there_is_one() {
    let home = Home::new();
    fs::write(home.0.path().join("state"), "").unwrap();
    home.run(&[], &[], "kept").await;
    fs::remove_file(home.0.path().join("state")).unwrap();
    home.run(&[], &["kept"], "more").await;
    assert!(cluster_dir(&home.permanent()).has_state(Duration::MAX));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_test_neither_sees_nor_leaves_a_permanent_state() {
    let home = Home::new();
    home.run(&[], &[], "real").await;
    let test = home.start(Options::default().test(), &[PRODUCTION]).await.unwrap();
    assert!(!has_key(&test, "real").await);
    set(&test, "test").await;
    test.leave().await;
    let node = home.start(Options::default(), &[]).await.unwrap();
    assert!(has_key(&node, "real").await && !has_key(&node, "test").await);
    node.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_test_stays_away_from_a_folder_that_the_user_has_chosen() {
    let home = Home::new();
    let folder = home.0.path().join("chosen").display().to_string();
    let chosen = [(FOLDER_VARIABLE, &*folder)];
    home.run(&chosen, &[], "real").await;
    age_files(folder.as_ref(), KEEP_FOR_TESTS * 2);
    home.start(Options::default().test(), &chosen).await.unwrap().leave().await;
    home.run(&chosen, &["real"], "more").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_with_another_secret_does_not_begin_empty() {
    let home = Home::new();
    let right = url('a');
    let old = home.start(Options::default(), &[("QUORATE_URL", &right)]).await.unwrap();
    let other = right.replace(&"a".repeat(64), &"b".repeat(64)).parse().unwrap();
    let options = Options::default().url(other);
    let new = home.variables(&[]).scope(options.begin("game", Config::default())).await.unwrap();
    old.leave().await;
    assert!(timeout(TEST_TIMEOUT, new.stopped()).await.unwrap().contains("both secrets"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_secret_takes_its_journal_into_a_new_data_folder() {
    let (temp, folder) = folder();
    let mut config = Config::default();
    config.cluster.secret = Some(quorate_net::transport::Secret::generate([1; 32]));
    for (starts, has_data_folder) in (1..).zip([false, true, true]) {
        config.node.data_dir = has_data_folder.then(|| temp.path().join("data"));
        let node =
            Options::default().folder(&folder).begin_configured(config.clone()).await.unwrap();
        timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
        assert_eq!(node.command(command("INCR starts")).await.unwrap(), Reply::Integer(starts));
        node.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_state_has_moved_into_a_data_folder_needs_that() {
    let (temp, folder) = folder();
    let start = async |data_dir: Option<PathBuf>| {
        let mut config = Config::default();
        config.node.data_dir = data_dir;
        Options::default().folder(&folder).server(None).begin_configured(config).await
    };
    for (starts, data_dir) in (1..).zip([None, None, Some(temp.path().join("data"))]) {
        let node = start(data_dir).await.unwrap();
        timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
        assert_eq!(node.command(command("INCR starts")).await.unwrap(), Reply::Integer(starts));
        node.leave().await;
    }
    assert!(start(None).await.unwrap_err().to_string().contains("has moved into the data folder"));
}
