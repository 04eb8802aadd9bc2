//! Tasks that have a line and no program: each writes its own. That shows what a program would be told, and what it costs to keep
//! a million records.

use super::{
    super::{Failure, Job},
    Began,
    left::Left,
    reporter::Reporter,
    texts::Texts,
};
use crate::agent::{Array, Event};
use matrixai_proto::v1::TaskRecord;
use std::sync::{Arc, Mutex, PoisonError};

/// Tasks that are done before anybody looks whether to stop, or to report.
const AT_ONCE: usize = 4_096;

/// One after the other on the computing thread.
pub(super) async fn run(job: &Job, array: &Array) -> Result<(), Failure> {
    let blocks = array.spec.chunks();
    let texts = Arc::new(Texts::fetch(job, array).await?);
    let left = Arc::new(Mutex::new(Left::of(array, &[])));
    job.env.leases.begin(array, &left);
    let mut reporter = Reporter::new(job, array, blocks, &[]);
    loop {
        let (texts, left) = (Arc::clone(&texts), Arc::clone(&left));
        let some = job.compute(move |pacer| {
            let next = || left.lock().unwrap_or_else(PoisonError::into_inner).take();
            pacer.go_on().then(|| (0..AT_ONCE).map_while(|_| Some(write(&texts, next()?))).collect::<Vec<_>>())
        });
        let (records, _) = some.await?;
        if records.is_empty() {
            break;
        }
        records.into_iter().for_each(|record| reporter.add(record));
        reporter.report_if_due().await?;
    }
    // What is left is to be stored and reported, beside the next lease.
    job.mailbox.tell(Event::Draining { key: job.key.to_string() }).await;
    reporter.report().await
}

fn write(texts: &Texts, index: u64) -> TaskRecord {
    let began = Began::now();
    let mut told = texts.order(index, 1);
    let mut line = told.line.take().unwrap_or_default().into_bytes();
    line.push(b'\n');
    began.wrote(&told, line)
}
