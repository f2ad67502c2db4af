//! Draws a timeline row per node: uptime, pauses and leadership.
//!
//! A leader's span ends when it exits or when another leader is observed.

use super::collect::ReportData;
use super::plot::{LEFT, Scale, Svg};
use super::timeline::MARKS_MAX;
use crate::check::history::ProcessEvent;

/// Start and end, in seconds.
type Span = (f64, f64);

/// Draws one row for each node from `y` on, and returns where the last one ends.
pub(super) fn draw(svg: &mut Svg, run: &ReportData, x_axis: &Scale, mut y: f64, row: f64) -> f64 {
    let middle = row / 2.0;
    for node in &run.nodes {
        let name = format!("n{node}");
        svg.text([LEFT - 8.0, y + 13.0], "end", "", &name);
        let (uptimes, pauses) = spans(run, *node);
        for (from, to) in uptimes {
            svg.line([x_axis.at(from), y + middle], [x_axis.at(to), y + middle], "axis");
        }
        for (from, to) in pauses {
            let size = [(x_axis.at(to) - x_axis.at(from)).max(1.0), 6.0];
            let tooltip = format!("{name} paused, {from:.3} s to {to:.3} s");
            svg.rect([x_axis.at(from), y + middle - 3.0], size, "half plain", &tooltip);
        }
        for (from, to, term) in leader_spans(run, *node) {
            let size = [(x_axis.at(to) - x_axis.at(from)).max(1.0), row - 6.0];
            let tooltip = format!("{name} leads in term {term}, {from:.3} s to {to:.3} s");
            svg.rect([x_axis.at(from), y + 3.0], size, "bar k2", &tooltip);
            if x_axis.at(to) - x_axis.at(from) > 40.0 {
                svg.text([x_axis.at(from) + 4.0, y + 13.0], "start", "", &format!("term {term}"));
            }
        }
        events(svg, run, x_axis, (*node, y + middle));
        y += row;
    }
    y
}

fn events(svg: &mut Svg, run: &ReportData, x_axis: &Scale, (node, y): (u8, f64)) {
    let node_events: Vec<_> = run.events.iter().filter(|(_, id, _)| *id == node).collect();
    let mut last = f64::NEG_INFINITY;
    for (at, _, event) in &node_events {
        let x = x_axis.at(*at);
        if node_events.len() > MARKS_MAX && x - last < 1.0 {
            continue;
        }
        last = x;
        let class = match event {
            ProcessEvent::Started | ProcessEvent::Continued | ProcessEvent::SessionRenewed => {
                "fill k2"
            }
            ProcessEvent::Killed | ProcessEvent::Ended | ProcessEvent::SessionEnded => {
                "fill unknown"
            }
            ProcessEvent::Paused | ProcessEvent::Left => "fill failed",
        };
        svg.dot([x, y], 3.0, class, &format!("n{node}: {}, {at:.3} s", event_name(*event)));
    }
}

pub(super) const fn event_name(event: ProcessEvent) -> &'static str {
    match event {
        ProcessEvent::Started => "started",
        ProcessEvent::Killed => "killed",
        ProcessEvent::Paused => "paused",
        ProcessEvent::Continued => "continued",
        ProcessEvent::Left => "left",
        ProcessEvent::Ended => "ended by itself",
        ProcessEvent::SessionEnded => "its session ended",
        ProcessEvent::SessionRenewed => "its session is renewed",
    }
}

/// Returns a node's uptimes and pauses. Without an initial start event, it is up from time 0.
fn spans(run: &ReportData, node: u8) -> (Vec<Span>, Vec<Span>) {
    let node_events = || run.events.iter().filter(|(_, id, _)| *id == node);
    let is_first_a_start =
        node_events().next().is_some_and(|(_, _, event)| *event == ProcessEvent::Started);
    let mut alive = (!is_first_a_start).then_some(0.0);
    let mut paused = None;
    let (mut uptimes, mut pauses) = (Vec::new(), Vec::new());
    for (at, _, event) in node_events() {
        match event {
            ProcessEvent::Started => {
                alive.get_or_insert(*at);
            }
            ProcessEvent::Killed | ProcessEvent::Ended | ProcessEvent::Left => {
                uptimes.extend(alive.take().map(|from| (from, *at)));
                pauses.extend(paused.take().map(|from| (from, *at)));
            }
            ProcessEvent::Paused => {
                paused.get_or_insert(*at);
            }
            ProcessEvent::Continued => pauses.extend(paused.take().map(|from| (from, *at))),
            ProcessEvent::SessionEnded | ProcessEvent::SessionRenewed => {}
        }
    }
    uptimes.extend(alive.map(|from| (from, run.end)));
    pauses.extend(paused.map(|from| (from, run.end)));
    (uptimes, pauses)
}

/// Returns the start, end and term of each period in which `node` led.
fn leader_spans(run: &ReportData, node: u8) -> Vec<(f64, f64, u64)> {
    let mut leads: Vec<(f64, f64, u64)> = Vec::new();
    for (index, (from, leader, term)) in run.leaders.iter().enumerate() {
        if *leader != Some(node) {
            continue;
        }
        let next = run.leaders.get(index + 1).map_or(run.end, |next| next.0);
        let is_end = |event: &ProcessEvent| {
            matches!(event, ProcessEvent::Killed | ProcessEvent::Ended | ProcessEvent::Left)
        };
        let death = run
            .events
            .iter()
            .find(|(at, id, event)| *id == node && (*from..next).contains(at) && is_end(event));
        let to = death.map_or(next, |death| death.0);
        match leads.last_mut() {
            // A repeated observation of the same term extends the span.
            Some(last) if last.2 == *term && last.1 >= *from => last.1 = to,
            _ => leads.push((*from, to, *term)),
        }
    }
    leads
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::Line;

    #[test]
    fn a_leader_leads_until_it_dies_or_another_is_seen() {
        let second = |at: u64| at * 1_000_000_000;
        let leader = |at, node, term| Line::Leader { at: second(at), node, term };
        let process = |at, node, event| Line::Process { at: second(at), node, what: event };
        let lines = [
            leader(1, Some(1), 1),
            leader(2, Some(1), 1),
            process(5, 1, ProcessEvent::Killed),
            leader(6, Some(2), 2),
            process(7, 1, ProcessEvent::Started),
            leader(8, None, 2),
            leader(9, Some(2), 3),
            process(10, 3, ProcessEvent::Started),
            process(11, 3, ProcessEvent::Paused),
            process(12, 3, ProcessEvent::Continued),
            leader(20, Some(2), 3),
        ];
        let run = ReportData::from_lines(&lines);
        assert_eq!(leader_spans(&run, 1), [(1.0, 5.0, 1)]);
        assert_eq!(leader_spans(&run, 2), [(6.0, 8.0, 2), (9.0, 20.0, 3)]);
        assert_eq!(spans(&run, 1).0, [(0.0, 5.0), (7.0, 20.0)]);
        assert_eq!(spans(&run, 3), (vec![(10.0, 20.0)], vec![(11.0, 12.0)]));
    }
}
