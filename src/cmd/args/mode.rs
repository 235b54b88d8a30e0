//! Pure: the modes of `chmod`: an octal number, or clauses such as `u+x,go-w` as POSIX defines
//! them. Copying one class to another (`g=u`) is not supported.

use dfs_core::config::units::parse_mode;
use dfs_core::error::{Error, Result};
use dfs_core::types::MODE_BITS;
use dfs_proto::ModeChange;

const EXECUTE_BITS: u16 = 0o111;
/// What a clause without a class leaves out. The caller's own umask is for local files.
const UMASK: u16 = 0o022;
const OPERATORS: [char; 3] = ['+', '-', '='];

/// A parsed mode: steps that are applied in order.
#[derive(Clone, Debug)]
pub struct Mode(Vec<Step>);

#[derive(Clone, Copy, Debug)]
struct Step {
    /// The change for a file that has no execute bit.
    plain: ModeChange,
    /// The change for other files and for directories. It differs if the step has an `X`.
    executable: ModeChange,
}

impl Mode {
    /// Parses a mode.
    ///
    /// # Errors
    /// `usage` if it is malformed.
    pub fn parse(text: &str) -> Result<Mode> {
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            let plain = ModeChange::to(parse_mode(text)?);
            let executable = plain;
            return Ok(Mode(vec![Step { plain, executable }]));
        }
        let clauses: Option<Vec<Vec<Step>>> = text.split(',').map(parse_clause).collect();
        let clauses = clauses.ok_or_else(|| {
            Error::usage("bad mode").hint("write it as 755, u+x, go-w or u=rwX,go=rX")
        })?;
        Ok(Mode(clauses.concat()))
    }

    /// Returns whether the change depends on the entry's kind and current mode.
    pub fn is_conditional(&self) -> bool {
        self.0.iter().any(|step| step.plain != step.executable)
    }

    /// Returns the change for an entry. The arguments matter only if the mode is conditional.
    pub fn change(&self, mode: u16, is_dir: bool) -> ModeChange {
        self.0.iter().fold(ModeChange::default(), |all, step| {
            let next = if is_dir || all.apply(mode) & EXECUTE_BITS != 0 {
                step.executable
            } else {
                step.plain
            };
            ModeChange {
                clear: all.clear | next.clear,
                set: next.apply(all.set),
            }
        })
    }
}

/// Parses `[ugoa]*([-+=][rwxXst]*)+`.
fn parse_clause(clause: &str) -> Option<Vec<Step>> {
    let (classes, actions) = clause.split_at(clause.find(OPERATORS)?);
    let (cleared, allowed) = match bits_of(classes, class_bits)? {
        0 => (MODE_BITS, MODE_BITS & !UMASK),
        bits => (bits, bits),
    };
    let operators = actions.matches(OPERATORS);
    let steps = operators.zip(actions[1..].split(OPERATORS));
    let steps = steps.map(|(operator, letters)| {
        let change = |conditional_bits: u16| {
            let bits = allowed & bits_of(letters, |c| permission_bits(c, conditional_bits))?;
            let (clear, set) = match operator {
                "+" => (0, bits),
                "-" => (bits, 0),
                _ => (cleared, bits),
            };
            Some(ModeChange { clear, set })
        };
        Some(Step {
            plain: change(0)?,
            executable: change(EXECUTE_BITS)?,
        })
    });
    steps.collect()
}

fn bits_of(letters: &str, bits: impl Fn(char) -> Option<u16>) -> Option<u16> {
    letters.chars().try_fold(0, |all, c| Some(all | bits(c)?))
}

fn class_bits(letter: char) -> Option<u16> {
    match letter {
        'u' => Some(0o4700),
        'g' => Some(0o2070),
        'o' => Some(0o1007),
        'a' => Some(MODE_BITS),
        _ => None,
    }
}

fn permission_bits(letter: char, conditional_bits: u16) -> Option<u16> {
    match letter {
        'r' => Some(0o444),
        'w' => Some(0o222),
        'x' => Some(EXECUTE_BITS),
        'X' => Some(conditional_bits),
        's' => Some(0o6000),
        't' => Some(0o1000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of GNU chmod with umask 022.
    #[test]
    fn modes_change_a_file_as_chmod_does() {
        for (text, before, after) in [
            ("640", 0o4777, 0o640),
            ("u+x", 0o644, 0o744),
            ("go-w", 0o666, 0o644),
            ("a=rX", 0o640, 0o444),
            ("a=rX", 0o740, 0o555),
            ("a-x,a+X", 0o755, 0o644),
            ("u+x,g+X", 0o600, 0o710),
            ("u=rw,g=r,o=", 0o4777, 0o640),
            ("u+r-w+x", 0o200, 0o500),
            ("+w", 0o444, 0o644),
            ("-x", 0o755, 0o644),
            ("=rw", 0o777, 0o644),
            ("ug+s,+t", 0o755, 0o7755),
            ("o+s,u+t", 0o755, 0o755),
        ] {
            let change = Mode::parse(text).unwrap().change(before, false);
            assert_eq!(change.apply(before), after, "{text} on {before:o}");
        }
    }

    #[test]
    fn only_a_capital_x_depends_on_the_entry() {
        let mode = Mode::parse("a+X").unwrap();
        assert!(mode.is_conditional());
        assert_eq!(mode.change(0o600, true).apply(0o600), 0o711);
        assert!(!Mode::parse("u+x,go=r").unwrap().is_conditional());
    }

    #[test]
    fn malformed_modes_are_rejected() {
        for bad in ["", "u", "x+u", "u+x,", "g=u", "888", "17777", "u+é"] {
            assert!(Mode::parse(bad).is_err(), "{bad}");
        }
    }
}
