//! Tests of the exact text and JSON output for entries.

use crate::output::entry::{Entry, LineStyle};
use dfs_client::AccountNames;
use dfs_core::types::{
    Attrs, BlobId, ChunkHash, ClusterIncarnation, Content, Device, DfsPath, DirVersion, Extensions,
    FileId, FileInfo, FileVersion, Gid, Kind, RecursiveStats, Special, Timestamp, Uid,
};
use dfs_proto::{Accounts, DirInfo, EntryInfo};
use serde_json::Value;

const PLAIN: LineStyle = LineStyle {
    long: false,
    human: false,
    terminal: false,
};
const LONG: LineStyle = LineStyle {
    long: true,
    human: false,
    terminal: false,
};

pub(crate) fn names() -> AccountNames {
    AccountNames::from(Accounts {
        users: vec![(Uid(5), "ann".into())],
        groups: vec![(Gid(6), "staff".into())],
    })
}

fn attrs(id: u64, mode: u16) -> Attrs {
    let time = |seconds, nanos| Timestamp::new(seconds, nanos).unwrap();
    Attrs {
        id: FileId(id),
        uid: Uid(5),
        gid: Gid(6),
        mode,
        created: time(1_700_000_000, 0),
        mtime: time(1_700_000_001, 234_567_891),
        ctime: time(1_700_000_002, 0),
        xattrs: None,
        extensions: Extensions::default(),
    }
}

pub(crate) fn file_info() -> FileInfo {
    FileInfo {
        attrs: attrs(42, 0o640),
        version: FileVersion(7),
        incarnation: ClusterIncarnation(0),
        attr_changes: 0,
        author: Uid(5),
        rewritten: None,
        size: 1_572_864,
        content_hash: Some(ChunkHash([0xab; 32])),
        content: Content::Inline(BlobId(43)),
    }
}

fn file() -> EntryInfo {
    EntryInfo::File(file_info())
}

fn special(special: Special) -> EntryInfo {
    EntryInfo::File(FileInfo {
        size: 0,
        content_hash: None,
        content: Content::Special(special),
        ..file_info()
    })
}

pub(crate) fn link(target: &'static [u8]) -> EntryInfo {
    special(Special::Symlink(target.into()))
}

pub(crate) fn dir() -> EntryInfo {
    EntryInfo::Dir(DirInfo::new(
        attrs(2, 0o755),
        DirVersion(9),
        RecursiveStats {
            entries: 3,
            bytes: 1_024,
            ..RecursiveStats::default()
        },
    ))
}

fn line(name: &str, info: &EntryInfo, style: LineStyle) -> String {
    let mut out = Vec::new();
    let names = &names();
    Entry { info, names }
        .write_line(&mut out, name, style)
        .unwrap();
    String::from_utf8(out).unwrap()
}

fn json(path: &str, info: &EntryInfo) -> String {
    let path = DfsPath::parse(path).unwrap();
    let names = &names();
    serde_json::to_string(&Entry { info, names }.json(&path)).unwrap()
}

fn fields(info: &EntryInfo) -> Value {
    serde_json::from_str(&json("/a", info)).unwrap()
}

const ATTRS: &str = "\"created\":\"2023-11-14T22:13:20.000Z\",\
    \"modified\":\"2023-11-14T22:13:21.234Z\",\"modified_ns\":1700000001234567891,\
    \"ctime\":\"2023-11-14T22:13:22.000Z\",\"owner\":\"ann\",\"group\":\"staff\",\
    \"uid\":5,\"gid\":6";

#[test]
fn a_file_serializes_to_the_documented_json() {
    assert_eq!(
        json("/a/b", &file()),
        format!(
            "{{\"path\":\"/a/b\",\"name\":\"b\",\"kind\":\"file\",\"inode\":42,\"size\":1572864,\
             \"version\":7,\"etag\":\"7-42\",{ATTRS},\"mode\":\"0640\",\"hash\":\"{}\",\
             \"author\":\"ann\"}}",
            "ab".repeat(32)
        )
    );
}

#[test]
fn a_directory_serializes_to_the_documented_json() {
    assert_eq!(
        json("/", &dir()),
        format!(
            "{{\"path\":\"/\",\"name\":\"/\",\"kind\":\"dir\",\"inode\":2,\"dir_version\":9,\
             \"entries\":3,\"bytes\":1024,{ATTRS},\"mode\":\"0755\"}}"
        )
    );
}

#[test]
fn links_and_devices_show_what_they_refer_to() {
    let text = fields(&link(b"../b"));
    assert_eq!([&text["kind"], &text["target"]], ["symlink", "../b"]);
    assert_eq!(text.get("hash"), Some(&Value::Null));
    assert_eq!(text.get("target_base64"), None);
    assert_eq!(fields(&link(b"\xff"))["target_base64"], "/w==");
    assert!(line("a", &link(b"../b"), LONG).ends_with(" a -> ../b\n"));
    assert_eq!(line("a", &link(b"../b"), PLAIN), "a\n");

    let null = special(Special::CharDevice(Device { major: 1, minor: 3 }));
    assert_eq!(fields(&null)["kind"], "char_device");
    assert_eq!(fields(&null)["device"]["minor"], 3);
    assert!(line("null", &null, LONG).contains(" 1,3 "));
}

#[test]
fn any_time_and_any_owner_can_be_shown() {
    for seconds in [i64::MIN, -1, i64::MAX] {
        let mut file = file_info();
        file.attrs.mtime = Timestamp::new(seconds, 7).unwrap();
        file.attrs.uid = Uid(1_234);
        let info = EntryInfo::File(file);
        let exact = i128::from(seconds) * 1_000_000_000 + 7;
        assert!(json("/a", &info).contains(&format!("\"modified_ns\":{exact},")));
        assert_eq!(fields(&info)["owner"], "1234");
        assert!(line("a", &info, LONG).ends_with("Z a\n"));
    }
}

#[test]
fn a_plain_line_is_the_name_and_a_directory_ends_in_a_slash() {
    let bare = EntryInfo::Bare {
        id: FileId(3),
        kind: Kind::Dir,
    };
    assert_eq!(line("b", &file(), PLAIN), "b\n");
    assert_eq!(line("d", &bare, PLAIN), "d/\n");
    assert_eq!(line("/", &dir(), PLAIN), "/\n");
}

#[test]
fn a_long_line_has_mode_owner_group_size_version_modified_name() {
    assert_eq!(
        line("b", &file(), LONG),
        "-rw-r----- ann      staff           1572864     7 2023-11-14T22:13:21Z b\n"
    );
    assert_eq!(
        line("d", &dir(), LONG),
        "drwxr-xr-x ann      staff              1024     - 2023-11-14T22:13:21Z d/\n"
    );
    let human = LineStyle {
        human: true,
        ..LONG
    };
    assert_eq!(
        line("b", &file(), human),
        "-rw-r----- ann      staff      1.5MiB     7 2023-11-14T22:13:21Z b\n"
    );
}

#[test]
fn a_hostile_name_is_escaped_on_a_terminal_only() {
    let terminal = LineStyle {
        terminal: true,
        ..PLAIN
    };
    assert_eq!(line("a\x1b[0mb", &file(), terminal), "a\\u{1b}[0mb\n");
    assert_eq!(line("a\x1b[0mb", &file(), PLAIN), "a\x1b[0mb\n");
}
