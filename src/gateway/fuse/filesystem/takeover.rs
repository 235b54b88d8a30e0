//! The attributes of the mounted directory with which a successor reaches this process. They are not listed.

use dfs_client::Env;
use std::ffi::OsStr;
use std::path::Path;

/// The name of the host's user namespace: `PROC_USER_INIT_INO` of Linux.
const HOST_USER_NAMESPACE: &str = "user:[4026531837]";

/// The abstract socket for a takeover, and the secret that a successor must send there.
///
/// The socket alone would admit root in any container that shares the network.
#[derive(Clone)]
pub struct TakeoverAccess {
    pub address: String,
    pub secret: [u8; 16],
    secret_name: &'static str,
}

impl TakeoverAccess {
    pub const ADDRESS_NAME: &str = "dfs.takeover";
    /// A mount of the host's root has its secret under the first name, which the kernel lets only processes with
    /// CAP_SYS_ADMIN read. Other mounts use the second.
    pub const SECRET_NAMES: [&str; 2] = ["trusted.dfs.takeover.secret", "dfs.takeover.secret"];

    pub fn random(env: &Env) -> TakeoverAccess {
        let namespace = std::fs::read_link("/proc/self/ns/user");
        let is_contained = namespace.is_ok_and(|it| it != Path::new(HOST_USER_NAMESPACE));
        let is_privileged = rustix::process::geteuid().is_root() && !is_contained;
        let [trusted, plain] = TakeoverAccess::SECRET_NAMES;
        TakeoverAccess {
            address: format!("dfs-mount-{:032x}", u128::from_le_bytes(env.rng.bytes16())),
            secret: env.rng.bytes16(),
            secret_name: if is_privileged { trusted } else { plain },
        }
    }

    /// Returns the value of an attribute; `None`: it is another one.
    pub(super) fn attribute(&self, name: &OsStr) -> Option<Vec<u8>> {
        if name == TakeoverAccess::ADDRESS_NAME {
            return Some(self.address.clone().into_bytes());
        }
        (name == self.secret_name).then(|| self.secret.to_vec())
    }
}
