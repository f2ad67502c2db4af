//! Which process gets a room, a vacant name or a singleton.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::*;

#[tokio::test(start_paused = true)]
async fn rooms_are_spread_evenly_and_listed_again_after_a_flush() {
    let (network, nodes) = fleet::<3>().await;
    let rooms = join_all(nodes.iter().map(host)).await.remove(0);
    let ids: Vec<_> = (0..18).map(|id| format!("{id}")).collect();
    join_all(ids.iter().map(|id| rooms.create(id, Echo::default()))).await;
    let shares = async || {
        let all = rooms.list().await.unwrap_or_default();
        nodes.each_ref().map(|node| all.iter().filter(|room| room.node() == node.id()).count())
    };
    assert_eq!(shares().await, [6, 6, 6]);
    nodes[0].db().call::<()>("FLUSHALL").await.unwrap();
    eventually(async || shares().await == [6, 6, 6]).await;
    assert!(nodes[0].history().await.iter().all(|event| !event.text.contains("moved")));
    network.isolate(nodes[2].address());
    eventually(async || shares().await == [9, 9, 0]).await;
}

#[tokio::test(start_paused = true)]
async fn vacant_names_do_not_favour_the_leader() {
    let (_network, nodes) = fleet::<3>().await;
    let (sender, mut won) = mpsc::channel(1);
    for (index, node) in nodes.iter().cloned().enumerate() {
        let sender = sender.clone();
        tokio::spawn(async move {
            let mut vacant = node.vacant(b"job:");
            while let Some(name) = vacant.next().await {
                if let Some(claim) = node.claim(&name).await.unwrap() {
                    sender.send((index, claim)).await.unwrap();
                }
            }
        });
    }
    let mut shares = [const { Vec::new() }; 3];
    for number in 0..90 {
        let claim = nodes[number % 3].claim(format!("job:{number}").as_bytes()).await.unwrap();
        claim.unwrap().release(Some("new".into())).await.unwrap();
        let (index, claim) = in_time(won.recv()).await.unwrap();
        shares[index].push(claim);
    }
    let shares = shares.map(|claims| claims.len());
    assert!(shares.iter().all(|share| *share <= 45), "{shares:?}");
}

#[tokio::test(start_paused = true)]
async fn a_singleton_runs_on_one_node_through_a_panic_a_cut_and_a_leave() {
    let (network, nodes) = fleet::<3>().await;
    let (sender, mut starts) = mpsc::channel(8);
    for (index, node) in nodes.iter().enumerate() {
        let sender = sender.clone();
        let task = move |claim: Arc<quorate::node::Claim>| {
            let sender = sender.clone();
            async move {
                claim.save("begun".into()).await?;
                assert!(claim.saved().is_some_and(|saved| saved == "begun"), "planted");
                let running = Arc::new(());
                sender.send((index, Arc::downgrade(&running))).await.unwrap();
                std::future::pending().await
            }
        };
        node.singleton("cron", task).unwrap();
    }
    let (first, running) = in_time(starts.recv()).await.unwrap();
    sleep(Duration::from_secs(12)).await;
    assert!(starts.is_empty() && running.strong_count() == 1);
    network.isolate(nodes[first].address());
    let (second, successor) = in_time(starts.recv()).await.unwrap();
    network.heal();
    eventually(async || running.strong_count() == 0).await;
    in_time(nodes[second].leave()).await;
    assert_eq!(successor.strong_count(), 0);
    assert_ne!(in_time(starts.recv()).await.unwrap().0, second);
}
