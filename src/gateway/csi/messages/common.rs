//! The messages of the identity service, and those that both plugins use.

use super::define::messages;
use std::collections::BTreeMap;

pub(crate) type Map = BTreeMap<String, String>;

messages! {
    /// Any message of which the driver uses no field.
    Empty {}
    /// Any message whose only field is an enum.
    Enum {
        value: i32 = [int32, tag = "1"],
    }
    BoolValue {
        value: bool = [bool, tag = "1"],
    }
    PluginInfo {
        name: String = [string, tag = "1"],
        vendor_version: String = [string, tag = "2"],
    }
    ProbeResponse {
        ready: Option<BoolValue> = [message, optional, tag = "1"],
    }
    /// The response to `GetPluginCapabilities`, `ControllerGetCapabilities` and `NodeGetCapabilities`.
    Capabilities {
        capabilities: Vec<Capability> = [message, repeated, tag = "1"],
    }
    /// `kind` is a plugin's `service`, or the `rpc` of a controller or a node.
    Capability {
        kind: Option<Enum> = [message, optional, tag = "1"],
        volume_expansion: Option<Enum> = [message, optional, tag = "2"],
    }
    VolumeCapability {
        block: Option<Empty> = [message, optional, tag = "1"],
        mount: Option<MountVolume> = [message, optional, tag = "2"],
        access_mode: Option<Enum> = [message, optional, tag = "3"],
    }
    MountVolume {
        fs_type: String = [string, tag = "1"],
        mount_flags: Vec<String> = [string, repeated, tag = "2"],
    }
}

impl Capabilities {
    pub fn of(kinds: &[i32]) -> Capabilities {
        let capability = |&value| Capability {
            kind: Some(Enum { value }),
            volume_expansion: None,
        };
        Capabilities {
            capabilities: kinds.iter().map(capability).collect(),
        }
    }
}
