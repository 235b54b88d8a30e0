//! What a shard stores for quotas, and the messages about them.

use super::{golden, golden_variants};
use crate::schema::quotas::{
    Allowance, AllowanceId, OwnerCounts, QuotaRow, QuotaTask, QuotaUpdate, index_key, row_key,
};
use crate::testing::{path, set_quota};
use dfs_core::error::Reason;
use dfs_core::types::{
    ClusterIncarnation, Extensions, GroupId, Inode, Quota, QuotaChange, QuotaExcess, QuotaHolder,
    QuotaId, QuotaUnit, ShardTime, Uid, Usage,
};
use dfs_proto::quota::{
    QuotaInfo, QuotaPage, QuotaSubject, ShardUsage, UsageCursor, UsageReport, UsageTotals,
};
use dfs_proto::space::{SpaceAnswer, SpaceQuery, SpaceRequest, SpaceResponse};
use dfs_proto::{AdminRequest, Op};

const LIMITS: Quota = Quota {
    bytes: Some(1),
    entries: Some(2),
};
const USAGE: Usage = Usage {
    bytes: 1 << 70,
    entries: -3,
    version_bytes: 4,
    upload_bytes: 5,
    uploads: 6,
    history_bytes: 7,
};
const COUNTS: OwnerCounts = OwnerCounts {
    estimates: 4,
    corrected: 3,
    corrections: 2,
    is_shifted: true,
};
const IDS: [QuotaId; 2] = [QuotaId::Dir(Inode(5)), QuotaId::User(Uid(6))];

pub fn op() -> Op {
    set_quota("/a", LIMITS)
}

pub fn reasons() -> Vec<Reason> {
    let excess = QuotaExcess {
        holder: QuotaHolder::Dir { depth: 2 },
        unit: QuotaUnit::Entries,
        limit: 3,
        used: 4,
        unlisted_bytes: 5,
    };
    vec![Reason::QuotaExceeded(excess), Reason::OnlyAdminSetsQuota]
}

#[test]
fn quota_record_encoding_is_stable() {
    let row = QuotaRow {
        limits: LIMITS,
        local: USAGE,
        elsewhere: -USAGE,
        floor_until: ShardTime(7),
        ceiling_until: ShardTime(8),
        history_bytes: 9,
    };
    let mut fields = Extensions::default();
    fields.set(&LIMITS);
    fields.set(&COUNTS);
    let allowance = Allowance {
        limits: LIMITS,
        since: ShardTime(9),
    };
    let ids = IDS.map(|quota| AllowanceId {
        quota,
        user: Uid(7),
    });
    golden(
        "quota-records",
        &(
            index_key(Inode(4)),
            IDS.map(row_key),
            row,
            fields,
            ids.map(AllowanceId::key),
            allowance,
        ),
    );
    let updates = IDS.map(|id| QuotaUpdate {
        id,
        limits: LIMITS,
        elsewhere: Some(USAGE),
    });
    let correct = QuotaTask::Correct {
        seen: COUNTS,
        differences: vec![(Uid(1), USAGE)],
        is_complete: true,
    };
    golden_variants(
        "quota-tasks",
        vec![
            QuotaTask::CountOwners,
            QuotaTask::Update(updates.into()),
            correct,
            QuotaTask::NoteHistory {
                bytes: vec![(IDS[0], 2)],
                ended: ids.into(),
            },
        ],
    );
}

#[test]
fn quota_message_encoding_is_stable() {
    let requests = [
        SpaceRequest::Quotas(path("/a")),
        SpaceRequest::QuotasBelow {
            path: path("/b"),
            from: Some(vec![2].into()),
        },
        SpaceRequest::UserQuotas(Some("ann".into())),
    ];
    let set = AdminRequest::SetUserQuota {
        user: "bob".into(),
        change: QuotaChange::to(LIMITS),
    };
    let info = |subject| {
        vec![QuotaInfo {
            subject,
            limits: LIMITS,
            usage: USAGE,
            is_exact: true,
        }]
    };
    let responses = [
        SpaceResponse::Quotas(info(QuotaSubject::User("ann".into()))),
        SpaceResponse::QuotaPage(QuotaPage {
            quotas: info(QuotaSubject::Dir(path("/a"))),
            next: Some(vec![3].into()),
        }),
    ];
    let cursor = UsageCursor { term: 1, upto: 2 };
    let shard = ShardUsage {
        shard: GroupId(3),
        version: (ClusterIncarnation(4), 5),
        is_full: true,
        usage: vec![(IDS[0], USAGE)],
    };
    let report = SpaceQuery::Usage(UsageReport {
        cursor,
        shards: vec![shard],
    });
    let totals = SpaceAnswer::Usage(UsageTotals {
        cursor,
        changed: vec![(IDS[1], USAGE)],
        has_more: true,
        is_partial: false,
        rejected: vec![GroupId(6)],
    });
    golden(
        "quota-messages",
        &(requests, set, responses, report, totals),
    );
}
