//! Pure: the findings of `dfs doctor`, and their presentation as text.

use crate::output::table::Table;
use crate::output::text::Escaped;
use dfs_json::admin::FindingJson;
use std::collections::BTreeMap;

/// The subject of findings about the machine on which the command runs.
pub const HERE: &str = "this machine";

/// What was checked. Findings are listed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    Identity,
    Udp,
    Mtu,
    Buffers,
    Quorum,
    Versions,
    Clock,
    Limits,
    Memory,
    FileSystem,
    Encryption,
    Space,
    Fsync,
    Settings,
    /// A node could be reached, but not measured.
    Measurement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Ok,
    /// dfs works, but slower or less safely than it could.
    Warning,
    /// Something does not work, or data is at risk.
    Problem,
}

/// The result of one check of one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub result: Level,
    pub check: Check,
    /// [`HERE`], `node 3`, `cluster`, or the address of an unknown node.
    pub subject: String,
    pub message: String,
    /// What to do; `None` if the result is `ok`.
    pub hint: Option<String>,
}

impl Finding {
    pub fn json(&self) -> FindingJson<'_> {
        FindingJson {
            result: self.result.name(),
            check: self.check.describe().0,
            subject: &self.subject,
            message: &self.message,
            hint: self.hint.as_deref(),
        }
    }
}

impl Check {
    pub fn ok(self, subject: &str, message: impl Into<String>) -> Finding {
        self.finding(Level::Ok, subject, message, "")
    }

    /// Returns a finding. The hint is dropped if the result is `ok`.
    pub fn finding(
        self,
        result: Level,
        subject: &str,
        message: impl Into<String>,
        hint: &str,
    ) -> Finding {
        Finding {
            result,
            check: self,
            subject: subject.to_owned(),
            message: message.into(),
            hint: (result != Level::Ok).then(|| hint.to_owned()),
        }
    }

    /// Returns the check's name, on which scripts rely, and the summary of its `ok` findings.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Check::Identity => ("identity", "valid"),
            Check::Udp => ("udp", "connections succeed"),
            Check::Mtu => ("mtu", "the paths carry full-size packets"),
            Check::Buffers => ("buffers", "the socket buffers are large enough"),
            Check::Quorum => ("quorum", "no group is known to lack a quorum"),
            Check::Versions => ("versions", "the versions are equal"),
            Check::Clock => ("clock", "the clocks agree"),
            Check::Limits => ("limits", "the limits are high enough"),
            Check::Memory => ("memory", "there is enough memory"),
            Check::FileSystem => ("file_system", "the file systems are suitable"),
            Check::Encryption => (
                "encryption",
                "no conflict with encrypted_disks; -v shows what is encrypted",
            ),
            Check::Space => ("space", "there is enough free space"),
            Check::Fsync => ("fsync", "syncs are fast enough"),
            Check::Settings => ("settings", "no setting is meant for tests"),
            Check::Measurement => ("measurement", "complete"),
        }
    }
}

impl Level {
    /// Returns the level of a value that is worse the higher it is.
    pub fn above(value: u64, warning: u64, problem: u64) -> Level {
        match value {
            _ if value > problem => Level::Problem,
            _ if value > warning => Level::Warning,
            _ => Level::Ok,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Problem => "problem",
        }
    }
}

pub fn count(findings: &[Finding], level: Level) -> usize {
    findings.iter().filter(|it| it.result == level).count()
}

/// Formats a table, what to do, and the totals. Unless `verbose`, the `ok` findings of a check share
/// one line.
pub fn render(findings: &[Finding], verbose: bool) -> String {
    let mut by_check: BTreeMap<Check, Vec<&Finding>> = BTreeMap::new();
    for finding in findings {
        by_check.entry(finding.check).or_default().push(finding);
    }
    let mut table = Table::new(&["RESULT", "CHECK", "WHERE", "FINDING"]);
    let mut advice: Vec<String> = Vec::new();
    for (check, mut all) in by_check {
        let (name, summary) = check.describe();
        // Messages and paths come from other machines.
        let mut row = |level: Level, subject: &str, text: &str| {
            let cells = [level.name(), name, subject, text];
            table.row(cells.map(|cell| cell.to_string()).into());
        };
        let is_shared = !verbose && all.iter().filter(|it| it.result == Level::Ok).count() > 1;
        if is_shared {
            all.retain(|it| it.result != Level::Ok);
        }
        for finding in &all {
            row(finding.result, &finding.subject, &finding.message);
            let line = finding.hint.iter().map(|hint| format!("{name}: {hint}"));
            let new = Vec::from_iter(line.filter(|line| !advice.contains(line)));
            advice.extend(new);
        }
        match (is_shared, all.is_empty()) {
            (true, true) => row(Level::Ok, "all", summary),
            (true, false) => row(Level::Ok, "all others", summary),
            (false, _) => {}
        }
    }
    let mut text = format!("{table}\n");
    if !advice.is_empty() {
        let lines = advice
            .iter()
            .map(|it| format!("  {}\n", Escaped::always(it)));
        text += &format!("What to do:\n{}\n", lines.collect::<String>());
    }
    let total = |level: Level| match count(findings, level) {
        0 => format!("no {}s", level.name()),
        1 => format!("1 {}", level.name()),
        many => format!("{many} {}s", level.name()),
    };
    text + &format!("{}, {}\n", total(Level::Problem), total(Level::Warning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn good_results_share_a_line_and_each_hint_is_given_once() {
        let slow = |node| Check::Fsync.finding(Level::Warning, node, "slow\x1b", "use an SSD");
        let findings = [
            Check::Fsync.ok("node 1", "fast"),
            slow("node 2"),
            slow("node 3"),
            Check::Fsync.ok("node 4", "fast"),
        ];
        let text = render(&findings, false);
        assert!(
            text.contains("all others") && !text.contains("node 1"),
            "{text}"
        );
        assert_eq!(text.matches("use an SSD").count(), 1);
        assert!(!text.contains('\x1b'));
        assert!(text.ends_with("no problems, 2 warnings\n"), "{text}");
        assert!(render(&findings, true).contains("node 1"));
    }
}
