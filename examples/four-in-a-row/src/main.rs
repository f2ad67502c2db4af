//! Four in a row for any number of processes, with no other server. README.md explains the parts.

mod game;
mod leaderboard;
mod room;
mod web;

use quorate::Node;

use crate::web::App;

/// Usage: `four-in-a-row [GAME_IP:PORT [CLUSTER_PAGE_IP:PORT]]`
fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "0.0.0.0:2567".to_owned());
    let mut builder = Node::builder().cluster("four-in-a-row");
    if let Some(page) = arguments.next() {
        builder = builder.http(page);
    }
    builder.serve(address, async |node| {
        println!("this is node {}", node.id());
        Ok(web::routes(App { db: node.db(), matches: node.rooms(room::KIND).await? }))
    })
}
