//! The documents of the administrative verbs.
//!
//! - `accounts`: users, groups, tokens and logins
//! - `nodes`: nodes, their workers and the findings of `dfs doctor`
//! - `impact`: what an administrative request has done, or would do
//! - `shards`: shards, their checks and their recovery
//! - `chunks`: the ring, repair, scrub, garbage collection and unfinished uploads
//! - `settings`: cluster settings and directory policies
//! - `measurements`: the results of benchmarks and of the capacity planner

mod accounts;
mod chunks;
mod impact;
mod measurements;
mod nodes;
mod settings;
mod shards;

pub use accounts::{
    AddedUserJson, GroupJson, ListedTokenJson, ListedUserJson, LoginJson, RateLimitsJson,
    TokenJson, UserJson, WhoAmIJson,
};
pub use chunks::{
    AbortedJson, GcJson, LocatedChunkJson, RepairJson, RingJson, RingPlanJson, ScrubJson,
    UploadJson,
};
pub use impact::{DoneJson, DryRunJson, ImpactJson, OkToStopJson};
pub use measurements::{Figure, Measurement, Percentiles};
pub use nodes::{
    DoctorJson, FindingJson, ListedNodeJson, MemberJson, StatusWithWorkers, WorkerJson,
};
pub use settings::{
    PolicyApplyJson, PolicyJson, PolicySetting, PolicyValue, SettingJson, SettingOrigin,
    SettingValue, SettingsJson,
};
pub use shards::{ExplainJson, FsckJson, ListedShardJson, RecoveryJson, SplitJson};
