//! Pure: decides from `/proc/PID/status` whether an interrupted caller wants to stop waiting.
//!
//! The kernel interrupts a request for any signal that the caller handles, and does not say which.
//! Programs do not expect EINTR from a file system, so SIGCHLD or SIGURG must not cause it.

/// What the pending signals of a thread ask for, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// They can be handled after the call.
    None,
    /// The process handles a signal that asks it to stop.
    Stop,
    /// The process ends as soon as the call returns.
    Exit,
}

const ASK_TO_STOP: u64 = mask(&[libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM]);

/// The signals whose default action does not end the process (signal(7)).
const NOT_FATAL: u64 = mask(&[
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGURG,
    libc::SIGWINCH,
]);

/// Returns the signals as proc(5) shows them: the lowest bit is signal 1.
const fn mask(signals: &[i32]) -> u64 {
    match signals {
        [] => 0,
        [first, rest @ ..] => 1 << (*first - 1) | mask(rest),
    }
}

/// Returns what an interrupted thread with this status asks for; `None` if the status does not tell.
pub fn demand(status: &str) -> Option<Demand> {
    let field = |name: &str| dfs_client::procfs::number(status, name, 16);
    let fields = ["SigPnd:", "ShdPnd:", "SigBlk:", "SigIgn:", "SigCgt:"].map(field);
    let [
        Some(own),
        Some(shared),
        Some(blocked),
        Some(ignored),
        Some(caught),
    ] = fields
    else {
        return None;
    };
    let pending = (own | shared) & !blocked & !ignored;
    Some(if pending & !caught & !NOT_FATAL != 0 {
        Demand::Exit
    } else if pending & ASK_TO_STOP != 0 {
        Demand::Stop
    } else {
        Demand::None
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{SIGALRM, SIGCHLD, SIGINT, SIGKILL, SIGTERM, SIGTSTP, SIGURG};

    fn of(pending: &[i32], blocked: &[i32], caught: &[i32]) -> Demand {
        let [pending, blocked, caught] = [pending, blocked, caught].map(mask);
        let status = |own: u64, shared: u64| {
            demand(&format!(
                "Name:\tcat\nSigQ:\t1/9\nSigPnd:\t{own:016x}\nShdPnd:\t{shared:016x}\n\
                 SigBlk:\t{blocked:016x}\nSigIgn:\t0000000000000000\nSigCgt:\t{caught:016x}\n"
            ))
        };
        assert_eq!(status(pending, 0), status(0, pending));
        status(pending, 0).unwrap()
    }

    #[test]
    fn routine_signals_do_not_end_a_wait() {
        let routine = [SIGCHLD, SIGURG, SIGALRM];
        assert_eq!(of(&routine, &[], &routine), Demand::None);
        assert_eq!(of(&[SIGTSTP], &[], &[]), Demand::None);
        assert_eq!(of(&[SIGTERM], &[SIGTERM], &[]), Demand::None);
    }

    #[test]
    fn a_handled_request_to_stop_differs_from_a_fatal_signal() {
        assert_eq!(of(&[SIGINT], &[], &[SIGINT]), Demand::Stop);
        assert_eq!(of(&[SIGINT], &[], &[]), Demand::Exit);
        assert_eq!(of(&[SIGALRM], &[], &[]), Demand::Exit);
        assert_eq!(of(&[SIGINT, SIGKILL], &[], &[SIGINT]), Demand::Exit);
        assert_eq!(demand(""), None);
    }
}
