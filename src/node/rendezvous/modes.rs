//! Starts a node in each of the ways in which it can find its cluster: on this machine, by a URL, or
//! by its own configuration.
//!
//! Each way chooses the cluster's folder, refuses a start that would serve another cluster than the
//! intended one, and announces the node. A test is refused nothing.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use quorate_base::ids::Label;
use quorate_base::variables;
use quorate_cluster::CopyMode;

use super::announcement::{Keeping, announce};
use super::cluster_dir::{ClusterDir, Scope};
use super::former::{self, Found};
use super::refusals::OtherFleets;
use super::seat::Seat;
use super::secrets::FleetFolder;
use super::server::Server;
use super::{
    Error, JOIN_TIMEOUT, KEEP_FOR_TESTS, Options, Root, adapt_config, fleet, refusals, startup,
};
use crate::node::config::{Platform, Url};
use crate::node::{Config, Footing, Node, StartError};

impl Options {
    /// Joins or bootstraps the cluster of this machine's processes, and returns once it is ready.
    pub(crate) async fn begin_on_machine(&self, config: Config) -> Result<Node, Error> {
        let root = self.root()?;
        let name = &config.cluster.id;
        let is_declared =
            self.is_one_machine || self.server.is_some() || refusals::has_one_machine_variable()?;
        let is_deployed = is_declared || Platform::is_production();
        if !self.is_test {
            refusals::refuse_beside_fleet(&root, name)?;
            if is_deployed && !is_declared {
                refusals::require_local_cluster(&root, name)?;
            }
        }
        let mut seat = Seat::take(&root, name.as_str()).await?;
        if !self.is_test {
            self.project.iter().try_for_each(|project| project.claim(&seat, is_deployed))?;
            if is_deployed {
                former::note_deployed(&seat.dir)?;
            }
        }
        seat.admit_others();
        self.begin_in(&root, seat, config).await
    }

    /// Starts a node of the fleet of `url`, unless `cancel` resolves while it waits for DNS or for
    /// another process.
    pub(crate) async fn begin_in_fleet(
        &self,
        url: &Url,
        mut config: Config,
        cancel: Option<BoxFuture<'_, ()>>,
    ) -> Result<Node, Error> {
        url.apply(&mut config);
        config.check().map_err(StartError::Config)?;
        let root = match variables::get(variables::TEST_FOLDER) {
            Some(_) => Root::locate()?,
            None => self.root()?,
        };
        let keep_state = url.keep_state.unwrap_or_else(|| self.age_max());
        let given_name = url.given_name.as_ref().unwrap_or(&config.cluster.id);
        let mut cancel = std::pin::pin!(async {
            if OptionFuture::from(cancel).await.is_none() {
                std::future::pending::<()>().await;
            }
            Error::Stopped("it was shut down while it waited to start".to_owned())
        });
        let (folder, former) = tokio::select! {
            biased;
            opened = self.open_fleet(&root, &config, given_name, keep_state).boxed() => opened?,
            error = &mut cancel => return Err(error),
        };
        let keeping = keeping(&root, &folder.seat.dir, keep_state);
        let node = fleet::start(folder, url, config, keep_state, former, cancel).boxed().await?;
        Ok(self.announced(node, keeping))
    }

    /// Starts a node whose configuration describes its cluster, which may be of that node alone.
    pub(crate) async fn begin_configured(&self, mut config: Config) -> Result<Node, Error> {
        config.check().map_err(StartError::Config)?;
        let keep_state = self.age_max();
        if keep_state.is_zero() {
            return Ok(self.announced(Node::start_with_config(config).await?, Keeping::Nowhere));
        }
        if config.node.data_dir.is_some() && !self.has_fleet_journals(&config)? {
            return self.begin_with_data_folder(config).await;
        }
        let root = self.root()?;
        let name = &config.cluster.id;
        if config.can_be_joined() {
            let (folder, former) =
                self.open_fleet(&root, &config, name, keep_state).boxed().await?;
            let keeping = keeping(&root, &folder.seat.dir, keep_state);
            let node = fleet::start_with_seeds(folder, config, keep_state, former).boxed().await?;
            return Ok(self.announced(node, keeping));
        }
        let is_restore = config.node.restore.is_some();
        if !self.is_test && !is_restore {
            refusals::refuse_beside_fleet(&root, name)?;
        }
        let server = Server { root: &root, cluster: name, address: self.server.flatten() };
        let seat = server.take_seat(is_restore).await?;
        // No other node can come.
        config.cluster.bootstrap_expect = 1;
        self.begin_in(&root, seat, config).await
    }

    /// Returns `true` if this machine has journals of the fleet that `config` describes. A node that
    /// has since got a data folder must still report them.
    fn has_fleet_journals(&self, config: &Config) -> Result<bool, Error> {
        if !config.can_be_joined() {
            return Ok(false);
        }
        let tags = fleet::tags(config)?;
        let is_ours = |dir: &ClusterDir| {
            dir.cluster().as_ref() == Some(&config.cluster.id)
                && dir.tags().iter().any(|tag| tags.contains(tag))
                && dir.has_state(self.age_max())
        };
        Ok(self.locate_root().is_ok_and(|root| root.cluster_dirs().iter().any(is_ours)))
    }

    /// Starts a node that has a data folder and no URL, and so needs no folder on the machine.
    async fn begin_with_data_folder(&self, config: Config) -> Result<Node, Error> {
        let mut former = Found::default();
        if let Ok(root) = self.locate_root() {
            former = self.load_former(&root, &config, &config.cluster.id, self.age_max()).await?;
        }
        let footing = Footing { former: former.state.take(), ..Footing::new(CopyMode::Always) };
        let node = Node::start_on_system(config, None, footing).boxed().await?;
        Ok(self.announced(node, Keeping::Nowhere))
    }

    async fn begin_in(&self, root: &Root, seat: Seat, config: Config) -> Result<Node, Error> {
        let dir = &seat.dir;
        if config.node.restore.is_none() {
            former::refuse_moved(dir)?;
        }
        let config = adapt_config(config, dir)?;
        let keep_state = self.age_max();
        let node =
            startup::join_or_bootstrap(dir, &config, keep_state, JOIN_TIMEOUT).boxed().await?;
        let keeping = keeping(root, dir, keep_state);
        seat.keep_for(&node);
        Ok(self.announced(node, keeping))
    }

    /// Opens the folder of a node with peers, and loads the state that its machine brings along.
    async fn open_fleet(
        &self,
        root: &Root,
        config: &Config,
        given_name: &Label,
        keep_state: Duration,
    ) -> Result<(FleetFolder, Found), Error> {
        let tags = fleet::tags(config)?;
        let mut folder = FleetFolder::open(root, &config.cluster.id, &tags, keep_state).await?;
        if !self.is_test && config.node.restore.is_none() && config.node.data_dir.is_none() {
            folder.other_fleets =
                OtherFleets::check(root, &folder.seat.dir, given_name, keep_state)?;
        }
        refusals::note_name(&folder.seat.dir, given_name)?;
        Ok((folder, self.load_former(root, config, given_name, keep_state).await?))
    }

    /// Loads the state that this process had before it got peers or a data folder.
    async fn load_former(
        &self,
        root: &Root,
        config: &Config,
        given_name: &Label,
        keep_state: Duration,
    ) -> Result<Found, Error> {
        if self.is_test || config.node.restore.is_some() || keep_state.is_zero() {
            return Ok(Found::default());
        }
        let mut found = None;
        if let Some(address) = self.server {
            // A server that still runs is another one.
            found = Server { root, cluster: given_name, address }.find(false).await.ok().flatten();
        }
        let dirs = root.cluster_dirs();
        let has_state = |name: &&Label| {
            let is_named = |it: &&ClusterDir| it.scope() == Scope::Machine && it.is_called(name);
            dirs.iter().filter(is_named).any(|it| it.has_state(keep_state))
        };
        // The program's default name says nothing about the games on its machine.
        let given_name = self.server.is_none().then_some(given_name);
        let name = found.filter(|it| it.has_state(keep_state)).map(|it| it.name().to_owned());
        let local = given_name.into_iter().chain([&config.cluster.id]).find(has_state);
        let Some(name) = name.or(local.map(Label::to_string)) else { return Ok(Found::default()) };
        let mut seat = Seat::take(root, &name).await?;
        if self.project.as_ref().is_some_and(|it| !it.may_use(&seat)) {
            return Ok(Found::default());
        }
        seat.admit_others();
        former::load(seat, config, keep_state).boxed().await
    }

    fn locate_root(&self) -> Result<Root, Error> {
        match &self.root {
            Some(root) => Ok(root.clone()),
            None if self.is_test => Root::for_tests(),
            None => Root::locate(),
        }
    }

    fn root(&self) -> Result<Root, Error> {
        self.locate_root()?.create()
    }

    fn age_max(&self) -> Duration {
        if self.is_test { self.keep_state.min(KEEP_FOR_TESTS) } else { self.keep_state }
    }

    fn announced(&self, node: Node, keeping: Keeping) -> Node {
        if !self.is_test {
            announce(&node, keeping);
        }
        node
    }
}

fn keeping(root: &Root, dir: &ClusterDir, keep_state: Duration) -> Keeping {
    if keep_state.is_zero() {
        return Keeping::Nowhere;
    }
    Keeping::Journals { folder: dir.path().to_owned(), is_temporary: root.is_temporary() }
}
