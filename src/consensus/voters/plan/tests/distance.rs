//! The plan in a fleet of several regions.
//!
//! Each view is healthy except for what its test names.

use super::{calm, id, ids, leave, place};
use crate::consensus::voters::plan::*;

#[test]
fn votes_and_the_lead_go_where_most_of_the_fleet_is() {
    let mark = |view: &mut View, numbers: &[u64], marks: (bool, bool)| {
        for number in numbers {
            let node = view.nodes.get_mut(&id(*number)).unwrap();
            (node.is_outlying, node.is_far) = marks;
        }
    };
    let mut view = calm(&[1, 2, 3], &[1, 2, 3, 4, 5]);
    place(&mut view, &[(1, "a", "1"), (2, "a", "2"), (4, "b", "4"), (5, "a", "5")]);
    mark(&mut view, &[4], (true, true));
    leave(&mut view, 3);
    assert_eq!(plan(&view).step, Step::Vote(ids(&[1, 2, 5])), "a zone far away is no gain");
    let mut view = calm(&[1, 2, 3], &[1, 2, 3]);
    mark(&mut view, &[1], (true, false));
    mark(&mut view, &[2, 3], (false, true));
    assert_eq!(plan(&view).step, Step::HandOver(id(2)));
}
