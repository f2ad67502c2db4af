//! Cluster-wide queries, such as how many subscribers received a message.

pub(super) mod answer;
pub(super) mod broadcast;
pub(super) mod count;
pub(super) mod gather;
pub(super) mod reach;
pub(super) mod tally;
