//! Parses the `Name: value` lines of files in `/proc`, such as `status` and `meminfo` (proc(5)).

/// Returns the number that follows `name`, which includes its colon. Ignores a unit after it.
pub fn number(text: &str, name: &str, radix: u32) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(rest.split_whitespace().next()?, radix).ok()
}
