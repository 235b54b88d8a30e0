//! Dispatches the calls of the controller service.

use super::state::Controller;
use crate::messages::common::Capabilities;
use crate::server::{Call, Plugin, Response};
use std::sync::Arc;

const CAPABILITIES: &[i32] = &[
    1, // CREATE_DELETE_VOLUME
    2, // PUBLISH_UNPUBLISH_VOLUME
    3, // LIST_VOLUMES
    4, // GET_CAPACITY
    5, // CREATE_DELETE_SNAPSHOT
    6, // LIST_SNAPSHOTS
    7, // CLONE_VOLUME
    8, // PUBLISH_READONLY
    9, // EXPAND_VOLUME
];

impl Plugin for Controller {
    fn serve(self: Arc<Self>, method: &str, call: Call) -> Response {
        match method {
            "Controller/ControllerGetCapabilities" => call.respond(Capabilities::of(CAPABILITIES)),
            "Controller/CreateVolume" => call.run(async move |it| self.create_volume(it).await),
            "Controller/DeleteVolume" => call.run(async move |it| self.delete_volume(it).await),
            "Controller/ControllerPublishVolume" => {
                call.run(async move |it| self.publish(it).await)
            }
            "Controller/ControllerUnpublishVolume" => {
                call.run(async move |it| self.unpublish(it).await)
            }
            "Controller/ControllerExpandVolume" => call.run(async move |it| self.expand(it).await),
            "Controller/ValidateVolumeCapabilities" => {
                call.run(async move |it| self.validate(it).await)
            }
            "Controller/ListVolumes" => call.run(async move |it| self.list_volumes(it).await),
            "Controller/GetCapacity" => call.run(async move |it| self.capacity(it).await),
            "Controller/CreateSnapshot" => call.run(async move |it| self.create_snapshot(it).await),
            "Controller/DeleteSnapshot" => call.run(async move |it| self.delete_snapshot(it).await),
            "Controller/ListSnapshots" => call.run(async move |it| self.list_snapshots(it).await),
            _ => call.unimplemented(),
        }
    }
}
