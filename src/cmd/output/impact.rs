//! Pure: describes what a change of the nodes would move and put at risk.

use crate::output::table::Table;
use crate::output::text::{Count, Escaped};
use dfs_core::config::units::human_size;
use dfs_proto::{Impact, Moves, Receiver, Risk};

/// Receivers that get a row. Those without enough space come first, then those that get most.
const ROWS_MAX: usize = 10;

/// Renders an impact as lines. `moves_label` introduces the moves.
pub fn render_impact(impact: &Impact, moves_label: &str) -> String {
    let Impact { moves, risk, .. } = impact;
    let mut text = render_risk(risk);
    text += &format!(
        "node failures tolerated: {} at first, {} once the data has moved\n",
        risk.failures_tolerated, moves.failures_tolerated
    );
    text + &format!("{moves_label}: {}", render_moves(moves))
}

fn render_risk(risk: &Risk) -> String {
    let mut parts = Vec::new();
    if let groups @ 1.. = risk.groups_without_quorum.len() as u64 {
        parts.push(format!(
            "{} without quorum",
            Count(groups, "group", "groups")
        ));
    }
    for (share, state) in [
        (risk.no_copy_ppm, "unreadable"),
        (risk.one_copy_ppm, "without redundancy"),
    ] {
        if share > 0 {
            parts.push(format!("{} of the chunks {state}", percent(share)));
        }
    }
    let summary = match (parts.is_empty(), risk.reasons.is_empty()) {
        (true, true) => " nothing".into(),
        (true, false) => String::new(),
        (false, _) => format!(" {}", parts.join(", ")),
    };
    let reasons = risk.reasons.iter();
    let reasons = reasons.map(|reason| format!("  - {}\n", Escaped::always(reason)));
    format!("at risk:{summary}\n{}", reasons.collect::<String>())
}

fn render_moves(moves: &Moves) -> String {
    let summary = format!(
        "about {} in {}, {}, {}\n",
        human_size(moves.bytes),
        Count(moves.chunks, "chunk copy", "chunk copies"),
        Count(moves.replicas, "replica", "replicas"),
        Count(moves.leaders, "leadership", "leaderships"),
    );
    if moves.receivers.is_empty() {
        return if moves.leaders == 0 {
            "nothing\n".into()
        } else {
            summary
        };
    }
    let mut receivers: Vec<&Receiver> = moves.receivers.iter().collect();
    receivers.sort_by_key(|it| (it.fits != Some(false), std::cmp::Reverse(it.bytes)));
    let mut table = Table::new(&["TO NODE", "BYTES", "CHUNKS", "REPLICAS", "FREE", "FITS"]);
    for receiver in receivers.iter().take(ROWS_MAX) {
        let fits = receiver.fits.map(|fits| if fits { "yes" } else { "no" });
        table.row(vec![
            receiver.node.to_string(),
            human_size(receiver.bytes),
            receiver.chunks.to_string(),
            receiver.replicas.to_string(),
            receiver.available.map_or("unknown".into(), human_size),
            fits.unwrap_or("unknown").into(),
        ]);
    }
    let mut text = format!("{summary}{table}");
    if let more @ 1.. = receivers.len().saturating_sub(ROWS_MAX) {
        text += &format!("and {more} more; --json lists all\n");
    }
    if receivers.iter().any(|it| it.fits == Some(false)) {
        text += "it does not fit: disks would be more than 95 % full; add a node or free space\n";
    }
    text
}

/// Formats millionths so that a small share does not look like none.
fn percent(millionths: u32) -> String {
    match millionths {
        ..1_000 => "less than 0.1 %".into(),
        _ => format!("{:.1} %", f64::from(millionths) / 10_000.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::NodeId;

    #[test]
    fn a_tiny_risk_and_the_one_full_node_among_many_are_shown() {
        let receiver = |id| Receiver {
            node: NodeId(id),
            chunks: 1,
            bytes: 100 - id,
            replicas: 0,
            available: Some(5),
            fits: Some(id != 50),
        };
        let mut impact = Impact::default();
        impact.risk.no_copy_ppm = 1;
        impact.moves.receivers = (1..=50).map(receiver).collect();
        let text = render_impact(&impact, "moves");
        assert!(text.contains("less than 0.1 % of the chunks unreadable"));
        assert!(text.contains("\n50 ") && text.contains("and 40 more"));
        assert!(text.contains("it does not fit"));
    }
}
