//! Validates configuration values and the constraints between them.
//!
//! Invariant: a violated relation is reported with both keys and both values.

use bytesize::ByteSize;
use quorate_data::command::Level;

use super::{Error, File, LostMajority};

/// Room in a frame for the key and metadata that accompany the largest value.
pub(crate) const FRAME_MARGIN: ByteSize = ByteSize::mib(1);

const LUA_MEMORY_MIN: ByteSize = ByteSize::mib(1);

const LABEL_MAX: usize = 255;
const LABEL_FORM: &str = "at most 255 bytes without control characters";

/// Upper limit of `cluster.bootstrap_expect`.
const NODES_MAX: u16 = 128;

/// Maximum number of `[[bind]]` patterns. Each write is matched against all of them.
const PATTERNS_MAX: usize = 1024;

impl<R, H> File<R, H> {
    /// Validates the values and the constraints between keys.
    ///
    /// # Errors
    /// Returns the first violation, naming the keys and values involved.
    pub fn check(&self) -> Result<(), Error> {
        self.check_cluster()?;
        self.check_node()?;
        self.check_fleet()?;
        self.check_bind()?;
        self.check_scripts()?;
        self.transport.check().map_err(|error| Error::Room(format!("transport: {error}")))?;
        self.membership.check().map_err(|error| Error::Room(error.to_string()))?;
        self.check_sizes()
    }

    fn check_scripts(&self) -> Result<(), Error> {
        let scripts = &self.scripts;
        if scripts.memory_max < LUA_MEMORY_MIN {
            let allowed = "at least 1 MiB";
            return Err(Error::range("scripts.memory_max", scripts.memory_max, allowed));
        }
        if scripts.time_max.is_zero() {
            return Err(Error::range("scripts.time_max", "0s", "more than 0s"));
        }
        Ok(())
    }

    fn check_cluster(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        if self.node.restore.is_some() {
            for (other, is_set) in [
                ("node.seeds", !self.node.seeds.is_empty() && !cluster.is_fleet()),
                ("cluster.join_only", cluster.join_only),
                ("node.vote = false", !self.node.vote),
                ("cluster.bootstrap_expect", cluster.bootstrap_expect > 1),
            ] {
                if is_set {
                    return Err(Error::Both { one: "--restore", other });
                }
            }
        }
        if cluster.bootstrap_expect > NODES_MAX {
            let allowed = "a number from 0 to 128";
            return Err(Error::range(
                "cluster.bootstrap_expect",
                cluster.bootstrap_expect,
                allowed,
            ));
        }
        cluster.shared().check()?;
        if let Some(level) = cluster.feature_level_max.filter(|it| *it < Level::MINIMUM.number()) {
            return Err(Error::range(
                "cluster.feature_level_max",
                level,
                "at least 5; remove the key, or set 5",
            ));
        }
        if cluster.secret_file_previous.is_some() && !cluster.has_secret() {
            let key = "cluster.secret_file_previous";
            let missing = "cluster.secret_file";
            return Err(Error::Missing { key, missing });
        }
        Ok(())
    }

    fn check_fleet(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        let node = &self.node;
        for (key, is_set) in
            [("cluster.join_only", cluster.join_only), ("node.vote = false", !node.vote)]
        {
            if is_set && node.seeds.is_empty() {
                return Err(Error::Missing { key, missing: "node.seeds" });
            }
        }
        if ![3, 5].contains(&cluster.voters_max) {
            return Err(Error::range("cluster.voters_max", cluster.voters_max, "3 or 5"));
        }
        if cluster.lost_majority == LostMajority::Wait {
            return Ok(());
        }
        if node.data_dir.is_some() {
            return Err(Error::Both { one: "lost_majority = continue", other: "node.data_dir" });
        }
        let after = ("cluster.lost_majority_after", cluster.lost_majority_after);
        let session = ("cluster.session_timeout", cluster.session_timeout);
        if after.1 < session.1 {
            return Err(Error::relation(after, "at least", session));
        }
        Ok(())
    }

    fn check_bind(&self) -> Result<(), Error> {
        if self.bind.len() > PATTERNS_MAX {
            return Err(Error::range("bind", self.bind.len(), "at most 1024 patterns"));
        }
        let key_max = self.cluster.key_max.as_u64();
        let invalid =
            self.bind.iter().find_map(|bind| Some((&bind.key, bind.pattern_error(key_max)?)));
        match invalid {
            Some((key, allowed)) => Err(Error::range("bind.key", format!("'{key}'"), allowed)),
            None => Ok(()),
        }
    }

    fn check_node(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        let node = &self.node;
        let pem = [
            ("node.certificate_file", &node.certificate_file),
            ("node.key_file", &node.key_file),
            ("node.authorities_file", &node.authorities_file),
        ];
        let present = pem.iter().find(|(_, file)| file.is_some());
        let absent = pem.iter().find(|(_, file)| file.is_none());
        if let (Some((key, _)), Some((missing, _))) = (present, absent) {
            return Err(Error::Missing { key, missing });
        }
        if present.is_some() && cluster.has_secret() {
            return Err(Error::Both { one: "cluster.secret_file", other: "node.certificate_file" });
        }
        if !self.can_be_joined() && !node.seeds.is_empty() {
            return Err(Error::Missing { key: "node.seeds", missing: "cluster.secret_file" });
        }
        if !self.can_be_joined() && cluster.bootstrap_expect > 1 {
            let key = "cluster.bootstrap_expect";
            let missing = "cluster.secret_file";
            return Err(Error::Missing { key, missing });
        }
        if node.listen.ip().is_unspecified() && node.advertise.is_none() && !cluster.is_fleet() {
            return Err(Error::Missing {
                key: "node.listen on every address",
                missing: "node.advertise",
            });
        }
        if let Some(advertise) = node.advertise
            && (advertise.ip().is_unspecified() || advertise.port() == 0)
        {
            return Err(Error::range("node.advertise", advertise, "an address others can reach"));
        }
        let host = node.host.as_deref().unwrap_or_default();
        for (key, text) in [("node.host", host), ("node.zone", &node.zone)] {
            if text.len() > LABEL_MAX || text.chars().any(char::is_control) {
                return Err(Error::range(key, text.escape_debug(), LABEL_FORM));
            }
        }
        for seed in &node.seeds {
            let port = seed.rsplit_once(':').and_then(|(host, port)| {
                (!host.is_empty()).then(|| port.parse::<u16>().ok()).flatten()
            });
            if matches!(port, None | Some(0)) {
                return Err(Error::range("node.seeds", seed, "host:port"));
            }
        }
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        let transport = &self.transport;
        let value = ("cluster.value_max", cluster.value_max);
        let frames = &transport.frame_max;
        for frame in [
            ("transport.frame_max.append", frames.append),
            ("transport.frame_max.forward", frames.forward),
            ("transport.frame_max.snapshot", frames.snapshot),
            ("transport.frame_max.follow", frames.follow),
        ] {
            if value.1 + FRAME_MARGIN > frame.1 {
                return Err(Error::relation(frame, "at least 1 MiB above", value));
            }
        }
        let batch = ("consensus.batch_bytes_max", self.consensus.batch_bytes_max);
        let append = ("transport.frame_max.append", frames.append);
        if batch.1 + FRAME_MARGIN > append.1 {
            return Err(Error::relation(append, "at least 1 MiB above", batch));
        }
        let publish = ("transport.frame_max.publish", frames.publish);
        let message = ("pubsub.message_max", self.pubsub.message_max);
        if message.1 + FRAME_MARGIN > publish.1 {
            return Err(Error::relation(publish, "at least 1 MiB above", message));
        }
        let redial = ("pubsub.redial_min", self.pubsub.redial_min);
        let redial_max = ("pubsub.redial_max", self.pubsub.redial_max);
        if redial.1 > redial_max.1 {
            return Err(Error::relation(redial, "at most", redial_max));
        }
        let outbox = ("transport.outbox_max", transport.outbox_max);
        if outbox.1 < frames.forward {
            let forward = ("transport.frame_max.forward", frames.forward);
            return Err(Error::relation(outbox, "at least", forward));
        }
        Ok(())
    }
}
