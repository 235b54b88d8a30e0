//! The messages of the controller service.

use super::common::{Map, VolumeCapability};
use super::define::messages;

messages! {
    /// 0 stands for no bound.
    CapacityRange {
        required_bytes: i64 = [int64, tag = "1"],
        limit_bytes: i64 = [int64, tag = "2"],
    }
    /// Any message of which the driver uses only the id of a volume or a snapshot, in its first field.
    Id {
        id: String = [string, tag = "1"],
    }
    ContentSource {
        snapshot: Option<Id> = [message, optional, tag = "1"],
        volume: Option<Id> = [message, optional, tag = "2"],
    }
    Volume {
        capacity_bytes: i64 = [int64, tag = "1"],
        volume_id: String = [string, tag = "2"],
        content_source: Option<ContentSource> = [message, optional, tag = "4"],
    }
    /// The response to `CreateVolume`, and an entry of `ListVolumes`.
    OneVolume {
        volume: Option<Volume> = [message, optional, tag = "1"],
    }
    CreateVolume {
        name: String = [string, tag = "1"],
        capacity_range: Option<CapacityRange> = [message, optional, tag = "2"],
        volume_capabilities: Vec<VolumeCapability> = [message, repeated, tag = "3"],
        parameters: Map = [btree_map = "string, string", tag = "4"],
        volume_content_source: Option<ContentSource> = [message, optional, tag = "6"],
        mutable_parameters: Map = [btree_map = "string, string", tag = "8"],
    }
    Publish {
        volume_id: String = [string, tag = "1"],
        node_id: String = [string, tag = "2"],
        volume_capability: Option<VolumeCapability> = [message, optional, tag = "3"],
        readonly: bool = [bool, tag = "4"],
    }
    Published {
        publish_context: Map = [btree_map = "string, string", tag = "1"],
    }
    Unpublish {
        volume_id: String = [string, tag = "1"],
        node_id: String = [string, tag = "2"],
    }
    Validate {
        volume_id: String = [string, tag = "1"],
        volume_context: Map = [btree_map = "string, string", tag = "2"],
        volume_capabilities: Vec<VolumeCapability> = [message, repeated, tag = "3"],
        parameters: Map = [btree_map = "string, string", tag = "4"],
    }
    Validated {
        confirmed: Option<Confirmed> = [message, optional, tag = "1"],
        message: String = [string, tag = "2"],
    }
    Confirmed {
        volume_context: Map = [btree_map = "string, string", tag = "1"],
        volume_capabilities: Vec<VolumeCapability> = [message, repeated, tag = "2"],
        parameters: Map = [btree_map = "string, string", tag = "3"],
    }
    ListVolumes {
        max_entries: i32 = [int32, tag = "1"],
        starting_token: String = [string, tag = "2"],
    }
    VolumePage {
        entries: Vec<OneVolume> = [message, repeated, tag = "1"],
        next_token: String = [string, tag = "2"],
    }
    GetCapacity {
        volume_capabilities: Vec<VolumeCapability> = [message, repeated, tag = "1"],
        parameters: Map = [btree_map = "string, string", tag = "2"],
    }
    /// The response to `GetCapacity` and `ControllerExpandVolume`.
    Capacity {
        bytes: i64 = [int64, tag = "1"],
    }
    Expand {
        volume_id: String = [string, tag = "1"],
        capacity_range: Option<CapacityRange> = [message, optional, tag = "2"],
        volume_capability: Option<VolumeCapability> = [message, optional, tag = "4"],
    }
    Timestamp {
        seconds: i64 = [int64, tag = "1"],
        nanos: i32 = [int32, tag = "2"],
    }
    Snapshot {
        size_bytes: i64 = [int64, tag = "1"],
        snapshot_id: String = [string, tag = "2"],
        source_volume_id: String = [string, tag = "3"],
        creation_time: Option<Timestamp> = [message, optional, tag = "4"],
        ready_to_use: bool = [bool, tag = "5"],
    }
    /// The response to `CreateSnapshot`, and an entry of `ListSnapshots`.
    OneSnapshot {
        snapshot: Option<Snapshot> = [message, optional, tag = "1"],
    }
    CreateSnapshot {
        source_volume_id: String = [string, tag = "1"],
        name: String = [string, tag = "2"],
        parameters: Map = [btree_map = "string, string", tag = "4"],
    }
    ListSnapshots {
        max_entries: i32 = [int32, tag = "1"],
        starting_token: String = [string, tag = "2"],
        source_volume_id: String = [string, tag = "3"],
        snapshot_id: String = [string, tag = "4"],
    }
    SnapshotPage {
        entries: Vec<OneSnapshot> = [message, repeated, tag = "1"],
        next_token: String = [string, tag = "2"],
    }
}
