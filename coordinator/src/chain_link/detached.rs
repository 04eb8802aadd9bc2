//! Threads for blocking requests to the chain node.

use tokio::sync::oneshot;

/// Runs requests to the chain node on a thread of their own. On the runtime's blocking threads, a node that hangs
/// would delay the shutdown. The receiver fails if no thread can be started.
pub(crate) fn detached<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("chain".to_owned());
    drop(thread.spawn(move || drop(sender.send(work()))));
    receiver
}
