//! Starts a prepared node, and tells whether later environment variables lead to another fleet.
//!
//! The constructor only checks the options. They are read again here, because a game often loads
//! its `.env` file just after it has created the node. Invariant: a node begins at most once.
//!
//! JavaScript passes the entries of `process.env`, because on Bun and in workers that is not the
//! environment of the process, and writing to the real environment would be unsafe. The price is
//! that a node starts a tick after its constructor, and that code outside a node's start sees the
//! variables of the newest node.

use std::sync::Arc;

use napi::Result;
use napi_derive::napi;
use quorate::internal::start::Discovery;
use tokio::sync::watch;

use crate::call_queue::Stage;
use crate::classes::{NativeNode, or_throw, start};
use crate::options::{self, Context, Destination, Setup};
use crate::port::Kind;
use crate::runtime::runtime;
use crate::value::Failure;
use crate::{listen, log};

/// A node's options, and what `begin` has made of them.
#[derive(Default)]
pub(crate) struct Plan {
    options: String,
    /// `None` once the node has begun.
    stage: Option<watch::Sender<Stage>>,
    destination: Destination,
    test_folder: Option<String>,
    is_shared: bool,
}

impl Plan {
    pub(crate) const fn new(options: String, stage: watch::Sender<Stage>) -> Self {
        let stage = Some(stage);
        Self { options, stage, destination: None, test_folder: None, is_shared: false }
    }

    fn settle(&mut self, context: &str) -> std::result::Result<(Setup, Context), Failure> {
        let mut context = Context::from_json(context)?;
        let variables = context.variables();
        variables.make_default();
        log::init(&variables);
        let setup = options::read(&self.options, &mut context)?;
        self.destination = setup.destination()?;
        self.test_folder = context.test_folder.take().map(|folder| folder.display().to_string());
        self.is_shared = self.destination.is_some()
            || matches!(setup.discovery, Discovery::Configured) && setup.config.can_be_joined();
        Ok((setup, context))
    }
}

#[napi]
impl NativeNode {
    /// Starts the node in the background. If the variables in the JSON `context` are invalid, all
    /// calls fail with the reason.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn begin(&mut self, context: String) -> Result<()> {
        let Some(stage) = self.plan.stage.take() else { return Ok(()) };
        let runtime = or_throw(runtime())?;
        match self.plan.settle(&context) {
            Ok((setup, context)) => {
                let variables = setup.variables.clone();
                let port = Arc::clone(&self.port);
                let task = start(setup, context, stage, port, Arc::clone(&self.shutdown));
                runtime.spawn(variables.scope(Box::pin(task)));
            }
            Err(failure) => {
                self.port.send(Kind::Event, 0, listen::stopped_event(failure.text.clone(), false));
                stage.send_replace(Stage::Failed(failure));
                // Keep the channel open for later readers.
                runtime.spawn(async move { stage.closed().await });
            }
        }
        Ok(())
    }

    /// Returns `true` if the variables in the JSON `context` are invalid, or would give this node
    /// another URL or store.
    #[napi]
    pub fn is_misplaced(&self, context: String) -> bool {
        let destination = Context::from_json(&context)
            .and_then(|mut context| options::read(&self.plan.options, &mut context))
            .and_then(|setup| setup.destination());
        !destination.is_ok_and(|destination| destination == self.plan.destination)
    }

    /// Returns `true` if nodes on other machines can be in this node's cluster.
    #[napi(getter)]
    pub fn is_shared(&self) -> bool {
        self.plan.is_shared
    }

    /// Returns `true` if the URL or the variables name a store.
    #[napi(getter)]
    pub fn has_store(&self) -> bool {
        self.plan.destination.as_ref().is_some_and(|(_, store)| store.is_some())
    }

    /// Returns the cluster's folder if it is private to this test run.
    #[napi(getter)]
    pub fn test_folder(&self) -> Option<String> {
        self.plan.test_folder.clone()
    }
}
