//! Invariant: every version of every object can be read and is what was written, and every open
//! multipart upload has its parts. These reads end the histories of the buckets, so an object that
//! was lost makes its history non-linearizable.

use crate::run::Run;
use crate::workload::objects::ObjectWorker;

pub fn check(run: &mut Run) {
    let Some(objects) = run.objects.clone() else {
        return;
    };
    let number = run.hosts.reader_client();
    let recorder = run.recorder.clone();
    let read = run.task("objects", move |client| async move {
        let worker = ObjectWorker {
            client,
            number,
            recorder,
            objects,
        };
        worker.read_all().await
    });
    (run.violations).extend(read.err().map(|error| error.to_string()));
}
