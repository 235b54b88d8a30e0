//! The fuzz target for both ends of a watch: a shard serves any request, and the sequencer takes any
//! responses.

use crate::samples::USER;
use crate::sharing::{change_page, position, watch_requests};
use crate::state::sample_shard;
use dfs_access::User;
use dfs_core::codec;
use dfs_core::types::{ClusterId, GroupId, Revision};
use dfs_proto::watch::{
    Answer, ChangePage, Cursor, Position, Purpose, Sequencer, WatchQuery, WatchRequest,
};
use dfs_shard::schema::command::Principal;

const CLUSTER: ClusterId = ClusterId([1; 16]);

/// A request, and the responses to a watcher's questions: which one each answers, and with what.
type Input = (WatchRequest, Vec<(u8, ChangePage, Position)>);

pub(crate) fn watch(bytes: &[u8]) {
    if let Ok((request, responses)) = codec::decode::<Input>(bytes) {
        serve(&request);
        sequence(responses);
    }
}

/// A page must be in order, and within the revisions that it claims.
fn serve(WatchRequest { scope, query, .. }: &WatchRequest) {
    let user = Principal::from(User {
        uid: USER,
        admin: false,
        ..User::default()
    });
    match *query {
        WatchQuery::Poll { after, .. } | WatchQuery::CatchUp { after } => {
            if let Ok(page) = dfs_shard::watch::changes(sample_shard(), &user, scope, after) {
                let revisions = page.items.iter().map(|item| item.revision);
                let all = [after]
                    .into_iter()
                    .chain(revisions)
                    .chain([page.upto.next()]);
                assert!(all.is_sorted_by(|one, next| one < next), "{page:?}");
            }
        }
        WatchQuery::Position(point) => {
            let _ = dfs_shard::watch::position(sample_shard(), &user, scope, point);
        }
    }
}

fn sequence(responses: Vec<(u8, ChangePage, Position)>) {
    let start = Cursor::new(CLUSTER, [(GroupId::FIRST, Revision(0))].into());
    let mut sequencer = Sequencer::new(CLUSTER, &start);
    for (choice, page, position) in responses {
        let questions = sequencer.questions();
        let Some(at) = usize::from(choice).checked_rem(questions.len()) else {
            return;
        };
        let answer = match questions[at].purpose {
            Purpose::Position(_) => Answer::Position(position),
            Purpose::Poll | Purpose::CatchUp(_) => Answer::Changes(page),
        };
        if sequencer.answer(questions[at], Ok(answer)).is_err() {
            return;
        }
        while let Ok(Some(_)) = sequencer.next_event() {}
    }
}

pub(crate) fn watches() -> Vec<Vec<u8>> {
    let empty = ChangePage {
        items: Vec::new(),
        ..change_page()
    };
    let mut responses = vec![(0, change_page(), position())];
    responses.extend((1..8).map(|choice| (choice, empty.clone(), position())));
    let input = |request| -> Input { (request, responses.clone()) };
    let inputs = watch_requests().into_iter().map(input);
    inputs.map(|input| codec::encode(&input)).collect()
}
