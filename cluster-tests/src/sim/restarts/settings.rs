//! Starts in which the operator has forgotten a setting, or has mistaken it.

use quorate::node::StartError;
use quorate::{Config, rendezvous};
use quorate_base::variables::Variables;
use quorate_disk::log::Survival;
use quorate_net::transport::Secret;
use tokio::time::timeout;

use super::machines::{Fleet, SLOTS};
use super::plan::Step;
use super::steps::SETTLE_TIMEOUT;
use crate::harness::failure::{Failure, Outcome};
use crate::sim::setup::odds;

/// A setting that is missing at one start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Url,
    /// The URL has a new secret without the old one.
    OldSecret,
    DataFolder,
}

impl Fleet {
    /// Starts a machine that is down without `setting`, and ends its processes again.
    pub(super) fn start_without(&mut self, setting: Setting, machine: usize) -> Outcome {
        let has_state = self.checker.lock().established.contains(&machine);
        let mut variables = Vec::new();
        match setting {
            Setting::DataFolder => return self.start_without_disks(machine),
            // A machine without the fleet's state cannot know that fleet's secret.
            Setting::OldSecret if !has_state || self.plan.durable.contains(&machine) => {
                return Ok(());
            }
            Setting::OldSecret => {
                let secret = Secret::generate(self.rng.bytes()).to_text();
                variables.push(("QUORATE_URL".to_owned(), format!("quorate://{secret}@127.0.0.1")));
            }
            Setting::Url if has_state && odds(&mut self.rng, 50) => {}
            Setting::Url => variables.push(("NODE_ENV".to_owned(), "production".to_owned())),
        }
        self.switch_to(machine * SLOTS);
        let (config, folder) = (Config::default(), self.folder(machine).join("meet"));
        let name = config.cluster.id.clone();
        let start =
            Variables::new(variables).scope(rendezvous::start_in(&folder, name.as_str(), config));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build()?;
        match runtime.block_on(async { timeout(SETTLE_TIMEOUT, Box::pin(start)).await }) {
            Ok(Err(rendezvous::Error::Node(StartError::Config(_)))) => Ok(()),
            Ok(Err(error)) => Err(Failure::new(format!("machine {machine} fails oddly: {error}"))),
            Ok(Ok(_)) | Err(_) => Err(Failure::new(format!("machine {machine} is not refused"))),
        }
    }

    fn start_without_disks(&mut self, machine: usize) -> Outcome {
        let processes = self.processes(&[machine]);
        let mut disks = Vec::new();
        for process in &processes {
            disks.push(self.hosts.get_mut(process).and_then(|host| host.disk.take()));
        }
        for step in [Step::Start(vec![machine]), Step::Await(vec![machine]), Step::Write] {
            self.perform(&step)?;
        }
        for (process, disk) in processes.into_iter().zip(disks) {
            self.kill(process, Survival::Everything)?;
            self.hosts.entry(process).and_modify(|host| host.disk = disk);
        }
        Ok(())
    }
}
