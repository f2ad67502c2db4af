//! What travels between nodes beside the log: links, gossip, messages and byte streams.
//!
//! | folder | owns |
//! |---|---|
//! | `transport` | authenticated links between nodes, on one UDP socket; TLS for the ports |
//! | `gossip` | the list of members, by gossip |
//! | `pubsub` | messages to subscribers, on this node and the others |
//! | `pubsub/subscribers` | subscriptions, queues and delivery on this node |
//! | `pubsub/peers` | both ends of the peer streams, and their frames |
//! | `pubsub/queries` | questions to all nodes, such as the count of receivers |
//! | `pubsub/interest` | which peers need a channel: prunes, grafts, and why they lose no message |
//! | `pubsub/light` | messages through a gateway, and why a change of gateway or role loses none |
//! | `pubsub/requests` | requests that one responder on any node answers |
//! | `tunnel` | byte streams between nodes, with back pressure, on one stream of the transport |
//!
//! | where is | place |
//! |---|---|
//! | a QUIC frame | `src/net/transport/frame.rs`; priorities: `src/net/transport/peer.rs`; admission: `src/net/transport/accept.rs`, `src/net/transport/hello.rs` |
//! | when a link counts as dead | probes and alarms: `src/net/transport/liveness.rs`; one connection: `src/net/transport/silence.rs`; light nodes: `src/net/transport/mesh.rs`; the members: `src/net/gossip/view.rs` |
//! | a published message | `src/net/pubsub/message.rs`; who is not sent it: `src/net/pubsub/interest` |
//! | what outlasts a broken link | messages: `src/net/pubsub/peers/history.rs`, `src/net/pubsub/peers/absent.rs`; byte streams: `src/net/tunnel/carrier.rs` |
//! | an unreliable message | `src/net/pubsub/datagram` |
//! | a request and its reply | `src/net/pubsub/requests/pending.rs` |
//! | TLS for clients | files and records: `src/net/transport/port_tls.rs`; the ports: `src/server/resp/handshake.rs`, `src/server/http/access.rs` |

#![expect(
    missing_debug_implementations,
    unnameable_types,
    reason = "some types are public only for the layers above"
)]

#[doc(hidden)]
pub mod gossip;
pub mod pubsub;
#[doc(hidden)]
pub mod transport;
pub mod tunnel;
