//! The state of a mount's connection to the kernel.

/// Whether the kernel still sends requests, and if not, why.
#[derive(Clone, Copy, Debug)]
pub enum Connection {
    Open,
    /// No file is open or mapped any more. The last RELEASE requests may not have arrived.
    Unmounted,
    /// It was or may have been ended by force, as by `umount -f`, while programs used the mount.
    Aborted,
}
