//! What a shard stores for name ranges.

use super::golden;
use super::records::dir;
use super::values::{name, time};
use crate::schema::ranges::{Anchor, Division, Layout, Segment};
use crate::schema::steps::RangeState;
use dfs_core::error::Reason;
use dfs_core::types::{Extensions, GroupId, Inode, NameRange, Revision};

pub const REASONS: [Reason; 3] = [
    Reason::DirDivided,
    Reason::RangeTooLarge,
    Reason::RangeInUse,
];

pub fn names() -> NameRange {
    NameRange {
        start: Some(name("g")),
        end: Some(name("t")),
    }
}

pub fn state() -> RangeState {
    RangeState {
        root: dir(),
        revision: Revision(2),
        parent: Some(GroupId(3)),
        children: vec![(GroupId(4), names())],
        has_intents: true,
    }
}

#[test]
fn range_record_encoding_is_stable() {
    let segments = vec![Segment {
        names: names(),
        inode: Inode(3),
    }];
    let layout = Layout {
        dir: Inode(1),
        anchor: Inode(2),
        segments,
    };
    let mut fields = Extensions::default();
    fields.set(&Anchor(Inode(4)));
    fields.set(&Division {
        ranges: 5,
        mtime_set: time(6),
    });
    golden(
        "range-records",
        &(
            Layout::key(Inode(7)),
            layout,
            fields,
            names().prefix_in("/d"),
        ),
    );
}
