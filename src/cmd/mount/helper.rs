//! Pure: translates a call by mount(8) into the arguments of `dfs mount`.
//!
//! For the type `fuse.dfs`, mount(8) runs `mount.fuse.dfs SOURCE MOUNTPOINT [-sfnv] -o OPTIONS` if that
//! exists, which can be a link to dfs. Otherwise it runs `mount.fuse`, which passes the same to `dfs`.

use clap::error::ContextKind;
use dfs_client::location::SCHEME;
use dfs_core::error::Error;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// Options that are meant for mount(8), or ask for the default. `suid` and `dev` are among them
/// because `mount.fuse` adds both unasked.
const IGNORED: &str = "defaults rw auto noauto nofail _netdev user users nouser owner group comment \
                       exec suid nosuid dev nodev async atime noatime relatime norelatime \
                       diratime nodiratime lazytime nolazytime";

/// What mount(8) asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Call {
    /// To run this command line.
    Mount(Vec<OsString>),
    /// To do nothing (`mount --fake`).
    Fake,
}

/// Returns `None` for an ordinary command line. An unknown option becomes an unknown flag.
pub fn translate(args: &[OsString]) -> Option<Call> {
    let [program, source, mount_point, rest @ ..] = args else {
        return None;
    };
    let is_link = (Path::new(program).file_name()?.as_bytes()).starts_with(b"mount.");
    // The source in `/etc/fstab` is a URL. mount(8) would resolve a plain path on the local disk.
    if !is_link && !source.as_bytes().starts_with(SCHEME.as_bytes()) {
        return None;
    }
    let mut line = Vec::from(["dfs", "mount", "--daemon"].map(OsString::from));
    let mut rest = rest.iter();
    while let Some(arg) = rest.next() {
        match arg.as_bytes() {
            b"-f" => return Some(Call::Fake),
            b"-s" | b"-n" | b"-v" => {}
            b"-t" => _ = rest.next(),
            b"-o" => {
                for flag in flags(rest.next().map_or(&[], |list| list.as_bytes())) {
                    // `ro` and `read_only` mean the same.
                    if !line.contains(&flag) {
                        line.push(flag);
                    }
                }
            }
            _ => line.push(arg.clone()),
        }
    }
    line.extend([OsStr::new("--"), source, mount_point].map(OsStr::to_owned));
    Some(Call::Mount(line))
}

/// Returns the error for an unknown flag that [`translate`] has made of an option.
pub fn unknown_option(error: &clap::Error) -> Error {
    let flag = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let name = flag.unwrap_or_default().trim_matches('-').replace('-', "_");
    match name.as_str() {
        "remount" => Error::usage("the options of a dfs mount cannot be changed")
            .hint("unmount it, and mount it again"),
        _ => Error::usage(format!("unknown mount option `{name}`"))
            .hint("the options are the flags of `dfs mount --help`, with `_` for `-`"),
    }
}

/// Returns the flags for a list of options. Commas separate the options, except within double quotes.
fn flags(list: &[u8]) -> impl Iterator<Item = OsString> {
    let mut is_quoted = false;
    let options = list.split(move |&byte| {
        is_quoted ^= byte == b'"';
        byte == b',' && !is_quoted
    });
    options.filter_map(|option| {
        let at = option.iter().position(|&byte| byte == b'=');
        let (name, value) = option.split_at(at.unwrap_or(option.len()));
        let name = match &*String::from_utf8_lossy(name) {
            "" => return None,
            name if IGNORED.split(' ').any(|ignored| ignored == name) => return None,
            name if name.starts_with("x-") || name.starts_with("X-") => return None,
            "ro" => "read-only".into(),
            "noexec" => "no-exec".into(),
            name => name.replace('_', "-"),
        };
        let mut flag = format!("--{name}").into_bytes();
        flag.extend(value.iter().filter(|&&byte| byte != b'"'));
        Some(OsString::from_vec(flag))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    fn mount(flags: &str) -> Option<Call> {
        let line = format!("dfs mount --daemon {flags}");
        Some(Call::Mount(words(&line)))
    }

    #[test]
    fn options_become_flags() {
        let options = "ro,read_only,_netdev,x-systemd.automount,identity=/a_b,cluster=\"a:1,b:2\"";
        assert_eq!(
            translate(&words(&format!("dfs dfs:/p /mnt -o {options}"))),
            mount("--read-only --identity=/a_b --cluster=a:1,b:2 -- dfs:/p /mnt")
        );
        assert_eq!(
            translate(&words("/sbin/mount.dfs /p /mnt -n -o rw,frob -t dfs")),
            mount("--frob -- /p /mnt")
        );
    }

    #[test]
    fn the_options_that_mount_fuse_adds_allow_no_set_id_bits_or_devices() {
        let call = translate(&words("dfs dfs:/ /mnt -o rw,dev,suid"));
        assert_eq!(call, mount("-- dfs:/ /mnt"));
    }

    #[test]
    fn other_calls_mount_nothing() {
        assert_eq!(translate(&words("dfs sync dfs:/a b")), None);
        assert_eq!(translate(&words("mount.dfs / /m -f")), Some(Call::Fake));
    }
}
