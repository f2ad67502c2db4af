//! Tests that the votes and the leadership move to the main region of a cluster that spans several.

use super::{healthy, id, ids, leave, set_locations};
use crate::voters::plan::*;

#[test]
fn votes_and_leadership_move_to_the_main_region() {
    let set_distance = |view: &mut View, numbers: &[u64], flags: (bool, bool)| {
        for number in numbers {
            let node = view.nodes.get_mut(&id(*number)).unwrap();
            (node.is_outlying, node.is_far) = flags;
        }
    };
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4, 5]);
    set_locations(&mut view, &[(1, "a", "1"), (2, "a", "2"), (4, "b", "4"), (5, "a", "5")]);
    set_distance(&mut view, &[4], (true, true));
    leave(&mut view, 3);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 5])), "a zone far away is no gain");
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3]);
    set_distance(&mut view, &[1], (true, false));
    set_distance(&mut view, &[2, 3], (false, true));
    assert_eq!(plan(&view).step, Step::HandOver(id(2)));
}
