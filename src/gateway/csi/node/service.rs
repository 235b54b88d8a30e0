//! Dispatches the calls of the node service.

use super::state::Node;
use crate::attachment::node_id;
use crate::messages::common::Capabilities;
use crate::messages::node::NodeInfo;
use crate::server::{Call, Plugin, Response};
use std::sync::Arc;

const CAPABILITIES: &[i32] = &[
    1, // STAGE_UNSTAGE_VOLUME
    2, // GET_VOLUME_STATS
    4, // VOLUME_CONDITION
];

impl Plugin for Node {
    fn serve(self: Arc<Self>, method: &str, call: Call) -> Response {
        match method {
            "Node/NodeGetCapabilities" => call.respond(Capabilities::of(CAPABILITIES)),
            "Node/NodeGetInfo" => call.respond(NodeInfo {
                node_id: node_id(&self.options.name, &self.key.public()),
            }),
            "Node/NodeStageVolume" => call.run_blocking(move |it| self.stage(it)),
            "Node/NodeUnstageVolume" => call.run_blocking(move |it| self.unstage(it)),
            "Node/NodePublishVolume" => call.run_blocking(move |it| self.publish(it)),
            "Node/NodeUnpublishVolume" => call.run_blocking(move |it| self.unpublish(it)),
            "Node/NodeGetVolumeStats" => call.run_blocking(move |it| self.stats(it)),
            _ => call.unimplemented(),
        }
    }
}
