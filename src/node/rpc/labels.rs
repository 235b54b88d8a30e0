//! Pure: adds the names of nodes to the messages for operators, as they leave for a client. So no
//! component needs to know the names, and a stored event shows a node's present one.

use crate::cluster::view::ClusterState;
use dfs_proto::{AdminResponse, ClientResponse, ControlResponse, NodeLabels};

/// Labels the nodes in the messages of a response. Subjects stay as they are, for scripts.
pub(super) fn label_nodes(view: &ClusterState, response: &mut ClientResponse) {
    let messages = match response {
        ClientResponse::Failed(error) => vec![&mut error.message],
        ClientResponse::ClusterStatus(status) => {
            let checks = status.checks.iter_mut().map(|check| &mut check.message);
            checks.chain(&mut status.notes).collect()
        }
        ClientResponse::Admin(response) => messages_of(response),
        _ => return,
    };
    if messages.is_empty() {
        return;
    }
    let labels = NodeLabels::new(view.members().map(|it| (it.node, it.name())).collect());
    for message in messages {
        labels.apply(message);
    }
}

fn messages_of(response: &mut AdminResponse) -> Vec<&mut String> {
    match response {
        AdminResponse::Done(text) => vec![text],
        AdminResponse::Events(page) => {
            let stored = page.stored.iter_mut().map(|(_, event)| event);
            let messages = stored.chain(&mut page.pending).map(|it| &mut it.message);
            messages.chain(&mut page.note).collect()
        }
        AdminResponse::Control(ControlResponse::Impact(it)) => Vec::from_iter(&mut it.risk.reasons),
        AdminResponse::Control(ControlResponse::DrainProgress(it)) => {
            Vec::from_iter(&mut it.obstacles)
        }
        AdminResponse::Control(ControlResponse::Disk(it)) => vec![&mut it.message],
        AdminResponse::Control(ControlResponse::Top(busiest)) => {
            let errors = busiest.unresponsive.iter_mut();
            errors.map(|(_, error)| &mut error.message).collect()
        }
        _ => Vec::new(),
    }
}
