//! The messages of the node service.

use super::common::{Map, VolumeCapability};
use super::define::messages;

messages! {
    NodeInfo {
        node_id: String = [string, tag = "1"],
    }
    Stage {
        volume_id: String = [string, tag = "1"],
        publish_context: Map = [btree_map = "string, string", tag = "2"],
        staging_target_path: String = [string, tag = "3"],
        volume_capability: Option<VolumeCapability> = [message, optional, tag = "4"],
    }
    Publish {
        volume_id: String = [string, tag = "1"],
        publish_context: Map = [btree_map = "string, string", tag = "2"],
        staging_target_path: String = [string, tag = "3"],
        target_path: String = [string, tag = "4"],
        volume_capability: Option<VolumeCapability> = [message, optional, tag = "5"],
        readonly: bool = [bool, tag = "6"],
        volume_context: Map = [btree_map = "string, string", tag = "8"],
    }
    /// The request of `NodeUnstageVolume`, `NodeUnpublishVolume` and `NodeGetVolumeStats`.
    VolumeAt {
        volume_id: String = [string, tag = "1"],
        path: String = [string, tag = "2"],
    }
    Stats {
        usage: Vec<Usage> = [message, repeated, tag = "1"],
        volume_condition: Option<Condition> = [message, optional, tag = "2"],
    }
    Usage {
        available: i64 = [int64, tag = "1"],
        total: i64 = [int64, tag = "2"],
        used: i64 = [int64, tag = "3"],
        unit: i32 = [int32, tag = "4"],
    }
    Condition {
        abnormal: bool = [bool, tag = "1"],
        message: String = [string, tag = "2"],
    }
}
