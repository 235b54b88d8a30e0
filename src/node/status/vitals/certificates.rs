//! Pure: raises `certificate_expiry` for a node's certificate and for that of the CA.

use dfs_core::types::{NodeId, WallTime};
use dfs_proto::{HealthCheck, Severity};

const DAY_MS: i64 = 24 * 3_600 * 1_000;
/// A node renews its certificate years before it expires, so less than this means that it fails to.
const NODE_WARNING_DAYS: i64 = 90;
/// Time for a rotation in which every user renews.
const CA_WARNING_DAYS: i64 = 365;
const CRITICAL_DAYS: i64 = 14;

/// Checks the time at which this node's certificate expires.
pub(crate) fn check_node(node: NodeId, expires: WallTime, now: WallTime) -> Option<HealthCheck> {
    let (severity, when) = check_expiry(expires, now, NODE_WARNING_DAYS)?;
    Some(HealthCheck {
        code: "certificate_expiry".into(),
        subject: format!("node {node}"),
        severity,
        message: format!("node {node}: its certificate {when}"),
        hint: "check its clock; its log says why it cannot renew the certificate".into(),
    })
}

/// Checks the time at which the CA's certificate expires.
pub(crate) fn check_ca(expires: WallTime, now: WallTime) -> Option<HealthCheck> {
    let (severity, when) = check_expiry(expires, now, CA_WARNING_DAYS)?;
    Some(HealthCheck {
        code: "certificate_expiry".into(),
        subject: String::new(),
        severity,
        message: format!("the certificate of the cluster's CA {when}"),
        hint: "check the nodes' clocks; if they are right, run `dfs ca rotate`".into(),
    })
}

fn check_expiry(expires: WallTime, now: WallTime, warning_days: i64) -> Option<(Severity, String)> {
    let days = expires.0.saturating_sub(now.0).div_euclid(DAY_MS);
    let severity = match days {
        ..CRITICAL_DAYS => Severity::Critical,
        _ if days < warning_days => Severity::Warning,
        _ => return None,
    };
    let when = match days {
        ..0 => "has expired".to_owned(),
        0 | 1 => "expires within two days".to_owned(),
        _ => format!("expires in {days} days"),
    };
    Some((severity, when))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_warning_and_then_critical() {
        let now = WallTime(0);
        let at = |days: i64| WallTime(days * DAY_MS);
        let node = |days| check_node(NodeId(2), at(days), now).map(|it| (it.severity, it.message));
        assert_eq!(node(90), None);
        let soon = "node 2: its certificate expires in 89 days".to_owned();
        assert_eq!(node(89), Some((Severity::Warning, soon)));
        let over = "node 2: its certificate has expired".to_owned();
        assert_eq!(node(-1), Some((Severity::Critical, over)));
        let ca = |days| check_ca(at(days), now).map(|check| check.severity);
        let expected = [None, Some(Severity::Warning), Some(Severity::Critical)];
        assert_eq!([365, 364, 13].map(ca), expected);
    }
}
