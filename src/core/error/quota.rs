//! Pure: the words for a change that a quota has rejected.

use crate::values::{QuotaExcess, QuotaHolder, QuotaUnit};

/// Returns the message. `ancestor` names the directory at a depth of the rejected path.
pub(super) fn message(excess: QuotaExcess, ancestor: impl FnOnce(u16) -> String) -> String {
    let holder = match excess.holder {
        QuotaHolder::Dir { depth } => format!("the directory {}", ancestor(depth)),
        QuotaHolder::User(uid) => format!("the user with uid {uid}"),
    };
    let QuotaExcess { limit, used, .. } = excess;
    let unit = excess.unit.as_str();
    let parts = match (excess.unit, excess.unlisted_bytes) {
        (QuotaUnit::Bytes, bytes @ 1..) => format!(", {bytes} of them by old versions and uploads"),
        _ => String::new(),
    };
    format!("it would exceed the quota of {holder} ({used} of {limit} {unit} are used{parts})")
}

/// Returns what the user can do.
pub(super) fn hint(excess: QuotaExcess) -> &'static str {
    if excess.unlisted_bytes == 0 {
        return "remove files, or ask an administrator to raise the quota";
    }
    "erase files, versions or uploads (see `dfs quota get`), or ask an administrator to raise the quota"
}
