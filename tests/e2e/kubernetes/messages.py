"""The protobuf messages of CSI, built from a table. So the tests need no protoc, and share no code with dfs.

The names and numbers are those of the specification's csi.proto. Fields that no test uses are left out.
"""

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

# The values of each enum, from 1 on. 0 is UNKNOWN.
_ENUMS = {
    "Mode": """SINGLE_NODE_WRITER SINGLE_NODE_READER_ONLY MULTI_NODE_READER_ONLY MULTI_NODE_SINGLE_WRITER
        MULTI_NODE_MULTI_WRITER SINGLE_NODE_SINGLE_WRITER SINGLE_NODE_MULTI_WRITER""",
    "ServiceType": "CONTROLLER_SERVICE VOLUME_ACCESSIBILITY_CONSTRAINTS GROUP_CONTROLLER_SERVICE",
    "ExpansionType": "ONLINE OFFLINE",
    "ControllerRpcType": """CREATE_DELETE_VOLUME PUBLISH_UNPUBLISH_VOLUME LIST_VOLUMES GET_CAPACITY
        CREATE_DELETE_SNAPSHOT LIST_SNAPSHOTS CLONE_VOLUME PUBLISH_READONLY EXPAND_VOLUME
        LIST_VOLUMES_PUBLISHED_NODES VOLUME_CONDITION GET_VOLUME SINGLE_NODE_MULTI_WRITER MODIFY_VOLUME""",
    "NodeRpcType": """STAGE_UNSTAGE_VOLUME GET_VOLUME_STATS EXPAND_VOLUME VOLUME_CONDITION
        SINGLE_NODE_MULTI_WRITER VOLUME_MOUNT_GROUP""",
    "Unit": "BYTES INODES",
}

# The fields of each message, from number 1 on, as NAME or NAME:TYPE. `-` skips a number. The default type
# is `string`, `*` marks a repeated field, and `map` maps strings to strings.
_MESSAGES = {
    "BoolValue": "value:bool",
    "Int64Value": "value:int64",
    "Timestamp": "seconds:int64 nanos:int32",
    # Identity
    "GetPluginInfoRequest": "",
    "GetPluginInfoResponse": "name vendor_version manifest:map",
    "GetPluginCapabilitiesRequest": "",
    "GetPluginCapabilitiesResponse": "capabilities:*PluginCapability",
    "PluginCapability": "service:Service volume_expansion:VolumeExpansion",
    "Service": "type:ServiceType",
    "VolumeExpansion": "type:ExpansionType",
    "ProbeRequest": "",
    "ProbeResponse": "ready:BoolValue",
    # Volumes
    "CapacityRange": "required_bytes:int64 limit_bytes:int64",
    "VolumeCapability": "block:BlockVolume mount:MountVolume access_mode:AccessMode",
    "BlockVolume": "",
    "MountVolume": "fs_type mount_flags:*string volume_mount_group",
    "AccessMode": "mode:Mode",
    "VolumeContentSource": "snapshot:SnapshotSource volume:VolumeSource",
    "SnapshotSource": "snapshot_id",
    "VolumeSource": "volume_id",
    "Volume": "capacity_bytes:int64 volume_id volume_context:map content_source:VolumeContentSource",
    "VolumeCondition": "abnormal:bool message",
    # Controller
    "ControllerGetCapabilitiesRequest": "",
    "ControllerGetCapabilitiesResponse": "capabilities:*ControllerServiceCapability",
    "ControllerServiceCapability": "rpc:ControllerRpc",
    "ControllerRpc": "type:ControllerRpcType",
    "CreateVolumeRequest": """name capacity_range:CapacityRange volume_capabilities:*VolumeCapability
        parameters:map secrets:map volume_content_source:VolumeContentSource - mutable_parameters:map""",
    "CreateVolumeResponse": "volume:Volume",
    "DeleteVolumeRequest": "volume_id secrets:map",
    "DeleteVolumeResponse": "",
    "ControllerPublishVolumeRequest": """volume_id node_id volume_capability:VolumeCapability readonly:bool
        secrets:map volume_context:map""",
    "ControllerPublishVolumeResponse": "publish_context:map",
    "ControllerUnpublishVolumeRequest": "volume_id node_id secrets:map",
    "ControllerUnpublishVolumeResponse": "",
    "ValidateVolumeCapabilitiesRequest": """volume_id volume_context:map volume_capabilities:*VolumeCapability
        parameters:map secrets:map""",
    "ValidateVolumeCapabilitiesResponse": "confirmed:Confirmed message",
    "Confirmed": "volume_context:map volume_capabilities:*VolumeCapability parameters:map",
    "ListVolumesRequest": "max_entries:int32 starting_token",
    "ListVolumesResponse": "entries:*VolumeEntry next_token",
    "VolumeEntry": "volume:Volume",
    "GetCapacityRequest": "volume_capabilities:*VolumeCapability parameters:map",
    "GetCapacityResponse": "available_capacity:int64 maximum_volume_size:Int64Value",
    "ControllerExpandVolumeRequest": """volume_id capacity_range:CapacityRange secrets:map
        volume_capability:VolumeCapability""",
    "ControllerExpandVolumeResponse": "capacity_bytes:int64 node_expansion_required:bool",
    "Snapshot": "size_bytes:int64 snapshot_id source_volume_id creation_time:Timestamp ready_to_use:bool",
    "CreateSnapshotRequest": "source_volume_id name secrets:map parameters:map",
    "CreateSnapshotResponse": "snapshot:Snapshot",
    "DeleteSnapshotRequest": "snapshot_id secrets:map",
    "DeleteSnapshotResponse": "",
    "ListSnapshotsRequest": "max_entries:int32 starting_token source_volume_id snapshot_id",
    "ListSnapshotsResponse": "entries:*SnapshotEntry next_token",
    "SnapshotEntry": "snapshot:Snapshot",
    # Node
    "NodeGetCapabilitiesRequest": "",
    "NodeGetCapabilitiesResponse": "capabilities:*NodeServiceCapability",
    "NodeServiceCapability": "rpc:NodeRpc",
    "NodeRpc": "type:NodeRpcType",
    "NodeGetInfoRequest": "",
    "NodeGetInfoResponse": "node_id max_volumes_per_node:int64",
    "NodeStageVolumeRequest": """volume_id publish_context:map staging_target_path
        volume_capability:VolumeCapability secrets:map volume_context:map""",
    "NodeStageVolumeResponse": "",
    "NodeUnstageVolumeRequest": "volume_id staging_target_path",
    "NodeUnstageVolumeResponse": "",
    "NodePublishVolumeRequest": """volume_id publish_context:map staging_target_path target_path
        volume_capability:VolumeCapability readonly:bool secrets:map volume_context:map""",
    "NodePublishVolumeResponse": "",
    "NodeUnpublishVolumeRequest": "volume_id target_path",
    "NodeUnpublishVolumeResponse": "",
    "NodeGetVolumeStatsRequest": "volume_id volume_path staging_target_path",
    "NodeGetVolumeStatsResponse": "usage:*VolumeUsage volume_condition:VolumeCondition",
    "VolumeUsage": "available:int64 total:int64 used:int64 unit:Unit",
    "NodeExpandVolumeRequest": "volume_id volume_path capacity_range:CapacityRange",
    "NodeExpandVolumeResponse": "capacity_bytes:int64",
    # kubelet's registration of plugins
    "InfoRequest": "",
    "PluginInfo": "type name endpoint supported_versions:*string",
    "RegistrationStatus": "plugin_registered:bool error",
    "RegistrationStatusResponse": "",
}

_Field = descriptor_pb2.FieldDescriptorProto


def _add_field(message, number, text):
    name, _, kind = text.partition(":")
    label = _Field.LABEL_REPEATED if kind.startswith("*") or kind == "map" else _Field.LABEL_OPTIONAL
    field = message.field.add(name=name, number=number, label=label)
    kind = kind.lstrip("*") or "string"
    if kind == "map":
        entry = message.nested_type.add(name=name.title().replace("_", "") + "Entry")
        entry.options.map_entry = True
        _add_field(entry, 1, "key")
        _add_field(entry, 2, "value")
        field.type, field.type_name = _Field.TYPE_MESSAGE, f".csi.{message.name}.{entry.name}"
    elif kind in _ENUMS:
        field.type, field.type_name = _Field.TYPE_ENUM, f".csi.{kind}.Value"
    elif kind in _MESSAGES:
        field.type, field.type_name = _Field.TYPE_MESSAGE, f".csi.{kind}"
    else:
        field.type = _Field.Type.Value(f"TYPE_{kind.upper()}")


def _build():
    file = descriptor_pb2.FileDescriptorProto(name="csi.proto", package="csi", syntax="proto3")
    for name, values in _ENUMS.items():
        # Each enum gets a message as its scope, because some values have the same name.
        enum = file.message_type.add(name=name).enum_type.add(name="Value")
        for number, value in enumerate(["UNKNOWN", *values.split()]):
            enum.value.add(name=value, number=number)
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        for number, text in enumerate(fields.split(), 1):
            if text != "-":
                _add_field(message, number, text)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {
        name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"csi.{name}")) for name in _MESSAGES
    }


# The class of each message, by name. A constructor takes dicts for messages, and names for enum values.
MESSAGES = _build()


def type_name(message):
    """Returns the name of the value in a capability's field `type`."""
    return message.DESCRIPTOR.fields_by_name["type"].enum_type.values_by_number[message.type].name
