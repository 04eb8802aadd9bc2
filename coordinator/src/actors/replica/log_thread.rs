//! The thread that writes the Raft log. It uses group commit: all queued writes go to disk with one
//! sync. The queue is bounded because the consensus node limits its unwritten output.

use super::completion::CompletionSender;
use crate::replica::Input;
use matrixai_consensus::{LogWriter, Write};
use prometheus::Histogram;
use std::{
    io,
    sync::mpsc::Receiver,
    thread::{self, JoinHandle},
};

/// A request to the thread that writes the Raft log.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all requests are writes")]
pub(super) enum LogRequest {
    Write(Write),
    /// Retries the log writes that failed.
    Retry,
}

/// Spawns the log thread, which exits when the replica is dropped.
///
/// # Errors
/// Fails if the operating system cannot spawn a thread.
pub(super) fn start<W>(
    writer: W,
    queue: Receiver<LogRequest>,
    done: CompletionSender,
    seconds: Histogram,
) -> io::Result<JoinHandle<()>>
where
    W: LogWriter + 'static,
{
    thread::Builder::new()
        .name("log".to_owned())
        .spawn(move || run(writer, &queue, &seconds, |input| done.send(input)))
}

fn run(
    mut writer: impl LogWriter,
    queue: &Receiver<LogRequest>,
    seconds: &Histogram,
    report: impl Fn(Input),
) {
    let mut waiting: Vec<Write> = Vec::new();
    while let Ok(first) = queue.recv() {
        let mut try_now = waiting.is_empty();
        for request in std::iter::once(first).chain(queue.try_iter()) {
            match request {
                LogRequest::Write(write) => waiting.push(write),
                LogRequest::Retry => try_now = true,
            }
        }
        // After a failed write, new writes queue behind it until the replica requests a retry.
        let Some(number) = waiting.last().map(Write::number).filter(|_| try_now) else { continue };
        match seconds.observe_closure_duration(|| writer.write(&waiting)) {
            Ok(()) => {
                waiting.clear();
                report(Input::Written { number });
            }
            Err(error) => {
                let retryable = error.is_retryable();
                report(Input::WriteFailed { error });
                if !retryable {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_consensus::{MemoryDisk, MemoryStore, Node, NodeConfig, Start, StoreError};
    use std::sync::mpsc::{Sender, channel};

    /// A log writer that reports the size of each batch and blocks until the test supplies the
    /// result.
    struct GatedWriter {
        go: Receiver<Result<(), StoreError>>,
        sizes: Sender<usize>,
    }

    impl LogWriter for GatedWriter {
        fn write(&mut self, writes: &[Write]) -> Result<(), StoreError> {
            self.sizes.send(writes.len()).unwrap();
            self.go.recv().unwrap()
        }
    }

    /// Returns real log writes, produced by a single node that elects itself and proposes entries.
    fn writes(count: usize) -> Vec<Write> {
        let store = MemoryStore::open(&MemoryDisk::new()).unwrap();
        let mut node =
            Node::open(NodeConfig::new(1, 1), store, &Start::genesis(&[1]).unwrap()).unwrap();
        node.campaign().unwrap();
        let mut writes = Vec::new();
        while writes.len() < count {
            // A single node becomes leader once its term is written. The writer under test receives
            // these writes later.
            let output = node.ready(&mut |_| {}).unwrap();
            if let Some(write) = output.write {
                node.written(write.number(), &mut |_| {}).unwrap();
                writes.push(write);
            }
            let _not_yet_leader = node.propose(vec![1]);
        }
        writes
    }

    #[test]
    fn queued_writes_share_one_sync_and_a_full_disk_is_retried_on_request() {
        let (go, gone) = channel();
        let (sizes, came) = channel();
        let (queue, request) = channel();
        let (done, heard) = channel();
        let thread = thread::spawn(move || {
            let seconds =
                Histogram::with_opts(prometheus::HistogramOpts::new("seconds", "Writes")).unwrap();
            run(GatedWriter { go: gone, sizes }, &request, &seconds, |input| {
                done.send(input).unwrap()
            });
        });
        let writes = writes(5);
        let numbers: Vec<u64> = writes.iter().map(Write::number).collect();
        let mut writes = writes.into_iter().map(LogRequest::Write);
        queue.send(writes.next().unwrap()).unwrap();
        assert_eq!(came.recv().unwrap(), 1);
        // Three more writes arrive while the first is being written.
        writes.by_ref().take(3).for_each(|write| queue.send(write).unwrap());
        go.send(Ok(())).unwrap();
        assert!(matches!(heard.recv().unwrap(), Input::Written { number } if number == numbers[0]));
        assert_eq!(came.recv().unwrap(), 3, "one write of three");

        go.send(Err(StoreError::NoSpace { path: "log".into(), needed: 7 })).unwrap();
        assert!(matches!(
            heard.recv().unwrap(),
            Input::WriteFailed { error: StoreError::NoSpace { needed: 7, .. } }
        ));
        queue.send(writes.next().unwrap()).unwrap();
        queue.send(LogRequest::Retry).unwrap();
        assert_eq!(
            came.recv().unwrap(),
            4,
            "with what came meanwhile, and not before it was told to"
        );
        go.send(Ok(())).unwrap();
        assert!(matches!(heard.recv().unwrap(), Input::Written { number } if number == numbers[4]));
        drop(queue);
        thread.join().unwrap();
    }
}
