//! Starts a cluster, and gets it running again when Raft alone cannot: after the loss of the
//! majority, a stop of all nodes, or a split into two clusters. Also replaces a dead leader without
//! waiting for a timeout.
//!
//! Raft cannot continue without a majority of its voters. One survivor therefore starts a new Raft
//! history from the newest state that it can find, as the only voter, and the others join it. The
//! difficulty is to know that the old history has ended. A silent node may be alive behind a
//! network partition, and a wrong guess splits the cluster. So the survivors prefer to wait. They
//! continue when the missing nodes are proven dead (`machine/proof.rs`). If the majority is merely
//! silent, running nodes continue in only five cases:
//!
//! - They take the lease in the object store (`machine/decision/store.rs`).
//! - DNS has dropped the addresses of the silent nodes (`machine/decision/removal.rs`).
//! - One of two voters on the same machine stalls (`machine/fast_path.rs`).
//! - The setting `lost_majority` is `continue`.
//! - An operator runs `quorate recover` (`manual_recovery.rs`).
//!
//! The price is that any other loss of a running cluster's majority halts it until the nodes
//! return.
//!
//! # Terms
//!
//! - A *formation* is one unbroken Raft history, from one start or recovery to the next. Its number
//!   is the *epoch*. Nodes refuse the Raft traffic of another formation.
//! - The *founder* is the node that starts a formation, either empty (a *bootstrap*) or from a copy
//!   of the state.
//! - A *lineage* is all formations that descend from one empty start or one restored backup. Its id
//!   contains the date of that start.
//! - A *branch* is a line of formations within a lineage. A new one begins when a cluster continues
//!   although it may have continued elsewhere too. Within its branch, a formation has at most one
//!   successor that acknowledges writes.
//! - A *copy* of the state is a running member's log, a data folder, or a *journal*: the file of
//!   writes that a process has left in its machine's state folder.
//! - A *record* describes a copy, or is evidence that one may exist. It has the formation, the term
//!   and index of the last entry, and the holders. A node keeps its record in its machine's folder
//!   even if it keeps no copy there.
//! - The *holders* of a record are the nodes that may have later entries: the voters at that log
//!   position, and the learners with a session. A *learner* is a replica that is catching up in
//!   order to become a voter.
//! - A cluster *yields* when its nodes drop their logs and join another cluster.
//! - A *provisional* cluster began empty while a seed was silent, and the seeds have not confirmed
//!   it yet. Another machine may have the real state.
//! - A *pinned* cluster is not provisional, and has a member with a data folder or of release
//!   0.2.0. It does not yield, with the exceptions that `machine/moves.rs` lists.
//!
//! # Files
//!
//! `machine` decides every change of formation, and `driver` is the one task that performs it. The
//! other files gather evidence, answer other nodes, or send requests to the driver:
//!
//! | question | file |
//! |---|---|
//! | what happens when a leader is killed | `deaths.rs` |
//! | what survivors on one machine do | `machine/fast_path.rs`, `machine/fast_decision` |
//! | what happens after a full stop, or across machines | `machine/slow_path.rs`, `machine/decision` |
//! | who continues with a store | `machine/decision/store.rs`, `machine/acquisition.rs` |
//! | what happens when two clusters meet | `machine/moves.rs`, `merges.rs` |
//! | how a cluster begins, and how a node joins | `formation.rs` |
//! | `quorate recover` | `manual_recovery.rs` |
//!
//! The rules also have Promela models, which `cluster-tests/sim/model/run.sh` lists. They are
//! separate from the code, so a change of a rule must change its model too.
//!
//! # Who detects a death
//!
//! Only the first two detectors have proof. The others see silence, which may be a stall or a
//! partition, so a living node must be able to recover from whatever they cause. A node that is
//! itself overloaded stretches its timeouts, so that it does not blame its peers for its own delay.
//!
//! | detector | sees | may cause | never causes | code |
//! |---|---|---|---|---|
//! | lock file | the kernel has released the lock of a process on this machine | at once: the end of its session, an election, a new voter; a new formation if the majority is dead | anything for a stalled process | `deaths.rs` |
//! | remote proof | another machine reports a released lock, a reboot, or a new owner of the port | a new formation if the majority is dead | anything for a node with a data folder | `machine/proof.rs` |
//! | link | no answer for `idle_timeout` | a suspended link: its streams fail, but the connection stays | the end of a session | `src/net/transport/liveness.rs` |
//! | gossip | no working link and no heartbeats | the member is listed as dead, and is dialled again | the end of a session | `src/net/gossip/view.rs` |
//! | feed | a light node's gateway answers no ping | the light node moves to another replica | the end of a session | `src/cluster/light/attach.rs` |
//! | election timer | no message from the leader for the election timeout | an election | the loss of an acknowledged write | `src/raft/replica/engine.rs` |
//! | session | the leader gets no renewal for `session_timeout`, or longer for a light node whose gateway is silent | the removal of bound state and claims; after longer silence, a new voter | the loss of unbound keys | `src/raft/requests/sessions.rs` |
//! | DNS, where it is trusted | the URL's name no longer lists a silent node | a new branch, if there is no leader | anything while gossip hears the node, after this node was suspended, or in a pinned cluster; without `trust_dns=true`, a minority's branch outside a deploy | `src/node/fleet/dns_history.rs` |
//! | watchdog | this process's JavaScript has not run for `hangTimeoutMs` | the removal of its bound state until it runs again | the loss of its vote or ports | `bindings/node/src/watchdog.rs` |
//! | life sign | a silent process still accepts TCP connections | a longer wait for its rooms, its forwarded connections and its Socket.IO answers | a change of its session | `bindings/node/lib/client/life-sign.cjs` |
//!
//! # What survives without a store
//!
//! The outcome of a fault depends on where the state is kept. The tables use these names:
//!
//! - *One machine*: processes that find each other in a folder. The state is in memory and in
//!   journals, which survive a crash of the process, and are synced to disk within a second.
//! - *Fleet*: nodes with a URL, or with seeds and a secret. The state is in memory, and in journals
//!   on each machine that has a voter or on which a replica has shut down.
//! - *Memory only*: nodes without journals, as with `keep_state=0s`.
//! - *Data folders*: each node also has a synced log on its disk.
//!
//! "Kept" means that no acknowledged write is lost. While writes stop, linearizable reads stop too.
//! With a store, its lease decides instead; see `src/cluster/store/mod.rs`.
//!
//! ## Rollouts and single failures
//!
//! | fault | set-up | acknowledged writes | writes stop |
//! |---|---|---|---|
//! | A process gets SIGTERM. | any | kept, and no write fails | for a moment, if it is the leader |
//! | All replicas get SIGTERM while light nodes run. | any | kept, unless the replicas are killed before another node has the state | as in the previous row |
//! | A minority of the voters dies, stalls or is unreachable. | any | kept | only if the leader is affected: for milliseconds if a process on its machine sees it die, and otherwise for about a second |
//! | One of two voters on one machine dies or stalls. | no data folders | kept | for less than a second if it dies, and for `cluster.session_timeout` if it stalls |
//! | One of two voters on two machines stalls or is unreachable. | any | kept | until it is back |
//!
//! ## Most voters fail
//!
//! | fault | set-up | acknowledged writes | writes stop |
//! |---|---|---|---|
//! | Most voters die, and their deaths are proven. | one machine, fleet | kept if all their journals remain; otherwise as in the next row | until each of their machines runs a process again |
//! | The same. | memory only | Writes that no survivor had received are lost, usually those of the last milliseconds. | the same |
//! | All replicas die, and only light nodes are left. | one machine, fleet | kept if the journals remain; without any, all are lost | the same |
//! | Most voters die or stall. | data folders | kept | until a majority is back |
//! | Half of the voters are killed, as the old containers of a deploy, and DNS drops them. | fleet with one trusted DNS name | kept | until a few seconds after DNS has dropped them |
//! | The same for most voters, in a deploy or with `trust_dns=true`. | fleet with one trusted DNS name | Writes that no survivor had received are lost, with a report. | the same |
//! | Most voters are gone for good, and their deaths cannot be proven. | any | Writes that the chosen survivor had not received are lost. | until `quorate recover` |
//! | Most voters are gone or unreachable, with `lost_majority=continue`. | no data folders | as in the previous row. After a partition, one side's conflicting writes are moved to a file. | for `lost_majority_after` |
//!
//! ## Everything stops
//!
//! | fault | set-up | acknowledged writes | writes stop |
//! |---|---|---|---|
//! | All processes stop or are killed, and the machines stay up. | one machine | kept | until a process starts |
//! | The same. | fleet | kept | until most voters are back if they stopped in order, and otherwise until all are |
//! | The same, or the machines reboot. | memory only | all lost | until a new cluster has formed |
//! | All containers are removed before new ones run. | fleet without volumes | all lost | until a new cluster has formed |
//! | After all processes have stopped, the machine with the newest copy does not return. | fleet | Writes that only that machine has are lost. | until `quorate recover` |
//! | All processes stall, lose the network or are starved of CPU. | any | kept, and so are the sessions | until a few seconds after that ends |
//! | All machines reboot or lose power. | one machine, fleet | kept, except that a power cut can lose the last second, which is reported | as when all processes are killed |
//! | All processes are killed, or all machines lose power. | data folders | kept | until a majority is back |
//!
//! ## Disks fail
//!
//! | fault | set-up | acknowledged writes | writes stop |
//! |---|---|---|---|
//! | The state folder's disk is full. | one machine, fleet | kept. If most voters are killed before there is space again, the cluster goes back to what its journals have, and reports that. | not at all |
//! | A disk is full, fails or is damaged. | data folders | kept by the other voters; that node stops | as when that node dies |
//!
//! ## Several faults at once
//!
//! | fault | set-up | acknowledged writes | writes stop |
//! |---|---|---|---|
//! | All replicas get SIGTERM, while all other nodes are stalled or unreachable. | fleet | kept in the journals. The replicas wait for a node that DNS still lists. If they exit without a successor, the state is lost when their folders are. | until a node returns |
//! | A process restarts on a machine that cannot reach the others. | fleet | kept | on that machine, until the partition ends |
//! | A machine without any state starts, and can reach no other. | fleet, data folders | kept. It starts a second cluster only after `quorate recover` or `bootstrap_wait`. Its own writes are later merged or saved to a file. | on that machine, until it reaches the others |
//! | Half of the voters or more lose their state folders, while a seed does not answer. | fleet | kept if any machine still has them | until that seed answers, since it may have the newest state, or until `quorate recover` |
//! | Every seed loses its state folder, while a machine with a copy is unreachable. | fleet | kept if that machine has them. Until the partition ends, the seeds serve an empty state, and after 20 s so do nodes that cannot take a copy. Their writes are then merged or saved to a file. | on that machine, until the partition ends |
//!
//! # Assumptions
//!
//! | assumption | if it does not hold |
//! |---|---|
//! | A disk keeps what it has synced. | A power cut can lose acknowledged writes. |
//! | The folder with the lock files is on a local disk, and no two running machines share both a host name and an IP address. | A running node can be taken for dead, which can split the cluster. |
//! | When all voters of one machine die, its folder can be written, and no survivor there runs release 0.6 or older. | A survivor that stalls and a new process can both continue, and one of them loses the writes that it has acknowledged since. |
//! | The machines that `quorate recover` has given up are reset before they start again. | Out of reach of the recovered cluster, they serve their old state, and those writes are later moved to a file. |
//! | If any machine has the fleet's state, the seeds include such a machine. | Machines without the state start a second cluster. One of the two yields when they meet. |
//! | The last copy of a write is not on an unreachable replica that has no vote. For that to happen, all voters must die within a heartbeat of the write, and the only voter that had applied it must also lose its folder. | The fleet continues without that write. |
//!
//! A URL with one DNS name adds the assumptions in `src/node/fleet/dns_history.rs`.

pub(super) mod answers;
pub(super) mod bootstrap_promise;
pub(super) mod deaths;
pub(super) mod driver;
pub(super) mod formation;
pub(super) mod machine;
pub(super) mod manual_recovery;
pub(super) mod merges;
pub(super) mod moved_nodes;
pub(super) mod probe;
pub(super) mod quorum;
pub(super) mod retiming;
pub(super) mod shared;
pub(super) mod store_watch;
mod survivors;
