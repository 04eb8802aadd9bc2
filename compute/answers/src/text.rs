//! Grammars and stop sequences, applied in a child process.
//!
//! These rules need the buyer's tokenizer and grammar, which large libraries interpret. A worker
//! keeps both out of its own process, so that no buyer can crash it. The two processes exchange
//! frames, each of which has a kind (one byte), a sequence's number (eight bytes), a length (four
//! bytes, both little-endian) and that many bytes.

use matrixai_inference::TokenConstraint;
use matrixai_model::WeightFile;
use matrixai_proto::v1;
use prost::Message as _;
use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Read, Write},
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
    thread,
    time::Duration,
};

/// The hidden subcommand that makes the executable such a child process.
pub const TEXT_SUBCOMMAND: &str = "apply-text-rules";
/// The error of a sequence whose child process has failed. Such a sequence has no answer.
pub const PROCESS_FAILED: &str = "the process for grammars and stop sequences has failed";
/// The time within which the child must reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of tokens at the end of a prompt that affect the decoding of the next ones.
const PROMPT_TAIL_TOKENS: usize = 64;

/// The parent's frames. The number of the first one is the size of the vocabulary.
const OPEN: u8 = 0;
const START: u8 = 1;
const MASK: u8 = 2;
const ACCEPT: u8 = 3;
const FORGET: u8 = 4;
/// The child's frames, one of which answers each of the parent's.
const DONE: u8 = 5;
const REFUSED: u8 = 6;

/// Builds the constraints of one model's requests.
pub trait TextConstraints: fmt::Debug + Send + Sync {
    /// Returns the constraint that applies these rules to the tokens after a prompt.
    ///
    /// # Errors
    /// Fails with a message for the user if the grammar cannot be enforced.
    fn constraint(
        &self,
        rules: &v1::TextRules,
        prompt: &[u32],
    ) -> Result<Box<dyn TokenConstraint>, String>;
}

/// Constraints that run in a child process, which starts when it is first needed.
#[derive(Debug)]
pub struct TextProcess {
    program: PathBuf,
    texts: WeightFile,
    vocabulary: u32,
    current: Mutex<Option<Arc<Mutex<ChildConnection>>>>,
}

#[derive(Debug)]
struct ChildConnection {
    to: ChildStdin,
    from: ChildStdout,
    /// Tells [`supervise`] when a call begins and when it ends.
    calls: mpsc::Sender<()>,
    started: u64,
    is_broken: bool,
}

struct ChildConstraint {
    connection: Arc<Mutex<ChildConnection>>,
    number: u64,
    has_grammar: bool,
}

impl TextProcess {
    /// Prepares to run `program` with [`TEXT_SUBCOMMAND`], for the model with these text files.
    #[must_use]
    pub fn new(program: PathBuf, texts: WeightFile, vocabulary: u32) -> Self {
        Self { program, texts, vocabulary, current: Mutex::default() }
    }

    fn connection(&self) -> io::Result<Arc<Mutex<ChildConnection>>> {
        let mut current = lock(&self.current);
        if let Some(connection) = current.as_ref().filter(|of| !lock(of).is_broken) {
            return Ok(Arc::clone(connection));
        }
        let mut child = matrixai_platform::process::helper_command(&self.program)
            .arg(TEXT_SUBCOMMAND)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let (to, from) =
            child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let (calls, observed) = mpsc::channel();
        thread::Builder::new()
            .name("text-rules".to_owned())
            .spawn(move || supervise(child, &observed, REPLY_TIMEOUT))?;
        let mut connection = ChildConnection { to, from, calls, started: 0, is_broken: false };
        connection
            .call(OPEN, self.vocabulary.into(), self.texts.bytes())
            .map_err(io::Error::other)?;
        Ok(Arc::clone(current.insert(Arc::new(Mutex::new(connection)))))
    }
}

impl TextConstraints for TextProcess {
    fn constraint(
        &self,
        rules: &v1::TextRules,
        prompt: &[u32],
    ) -> Result<Box<dyn TokenConstraint>, String> {
        let connection = self.connection().map_err(|_| PROCESS_FAILED)?;
        let prompt = prompt[prompt.len().saturating_sub(PROMPT_TAIL_TOKENS)..].to_vec();
        let request =
            v1::InferenceRequest { prompt, rules: Some(rules.clone()), ..Default::default() };
        let mut locked = lock(&connection);
        locked.started += 1;
        let number = locked.started;
        locked.call(START, number, &request.encode_to_vec())?;
        drop(locked);
        Ok(Box::new(ChildConstraint { connection, number, has_grammar: !rules.grammar.is_empty() }))
    }
}

impl ChildConnection {
    fn call(&mut self, kind: u8, number: u64, payload: &[u8]) -> Result<Vec<u8>, String> {
        let reply = (!self.is_broken).then(|| {
            self.calls.send(()).ok();
            let reply = write_frame(&mut self.to, kind, number, payload)
                .and_then(|()| read_frame(&mut self.from));
            self.calls.send(()).ok();
            reply
        });
        match reply {
            Some(Ok((DONE, _, bytes))) => Ok(bytes),
            Some(Ok((REFUSED, _, bytes))) => Err(String::from_utf8_lossy(&bytes).into_owned()),
            _ => {
                self.is_broken = true;
                Err(PROCESS_FAILED.to_owned())
            }
        }
    }
}

/// Kills the child when a call outlasts `timeout`, which makes that call fail, or when the connection
/// is dropped. Pipes have no timeouts of their own.
fn supervise(mut child: Child, calls: &mpsc::Receiver<()>, timeout: Duration) {
    while calls.recv().is_ok() && calls.recv_timeout(timeout).is_ok() {}
    // The child may have exited already.
    child.kill().ok();
    child.wait().ok();
}

impl TokenConstraint for ChildConstraint {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        if self.has_grammar {
            let allowed = lock(&self.connection).call(MASK, self.number, &[])?;
            for (logits, bits) in logits.chunks_mut(8).zip(allowed) {
                let forbidden =
                    logits.iter_mut().enumerate().filter(|(bit, _)| bits >> bit & 1 == 0);
                forbidden.for_each(|(_, logit)| *logit = f32::NEG_INFINITY);
            }
        }
        Ok(())
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        lock(&self.connection).call(ACCEPT, self.number, &id.to_le_bytes()).map(drop)
    }
}

impl Drop for ChildConstraint {
    fn drop(&mut self) {
        // A process that has failed has nothing to forget.
        lock(&self.connection).call(FORGET, self.number, &[]).ok();
    }
}

/// Runs the child's side until the parent closes the connection. `open` builds the constraints from
/// the model's text files and the size of its vocabulary.
///
/// # Errors
/// Fails if the parent breaks the protocol, or if `open` fails.
pub fn serve(
    (mut from, mut to): (impl Read, impl Write),
    open: impl FnOnce(&[u8], u32) -> Result<Box<dyn TextConstraints>, String>,
) -> io::Result<()> {
    let (_, vocabulary, texts) = read_frame(&mut from)?;
    let builder = open(&texts, vocabulary as u32).map_err(io::Error::other)?;
    write_frame(&mut to, DONE, 0, &[])?;
    let (mut all, mut logits) = (BTreeMap::new(), vec![0.0; vocabulary as usize]);
    while let Ok((kind, number, payload)) = read_frame(&mut from) {
        let reply = match (kind, all.get_mut(&number)) {
            (START, None) => {
                let request = v1::InferenceRequest::decode(payload.as_slice())?;
                let built = builder.constraint(&request.rules.unwrap_or_default(), &request.prompt);
                built.map(|constraint| drop(all.insert(number, constraint))).map(|()| Vec::new())
            }
            (MASK, Some(constraint)) => {
                logits.fill(0.0);
                constraint.mask(&mut logits).map(|()| logits.chunks(8).map(allowed_bits).collect())
            }
            (ACCEPT, Some(constraint)) => {
                let id = payload.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
                constraint.accept(u32::from_le_bytes(id)).map(|()| Vec::new())
            }
            (FORGET, _) => {
                all.remove(&number);
                Ok(Vec::new())
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        match reply {
            Ok(bytes) => write_frame(&mut to, DONE, number, &bytes)?,
            Err(message) => write_frame(&mut to, REFUSED, number, message.as_bytes())?,
        }
    }
    Ok(())
}

fn allowed_bits(logits: &[f32]) -> u8 {
    logits.iter().rev().fold(0, |bits, logit| bits << 1 | u8::from(logit.is_finite()))
}

fn write_frame(to: &mut impl Write, kind: u8, number: u64, payload: &[u8]) -> io::Result<()> {
    let length = (payload.len() as u32).to_le_bytes();
    to.write_all(&[&[kind][..], &number.to_le_bytes(), &length, payload].concat())?;
    to.flush()
}

fn read_frame(from: &mut impl Read) -> io::Result<(u8, u64, Vec<u8>)> {
    let (mut kind, mut number, mut length) = ([0], [0; 8], [0; 4]);
    for field in [&mut kind[..], &mut number, &mut length] {
        from.read_exact(field)?;
    }
    let mut payload = vec![0; u32::from_le_bytes(length) as usize];
    from.read_exact(&mut payload)?;
    Ok((kind[0], u64::from_le_bytes(number), payload))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_does_not_reply_is_killed_so_that_the_call_ends() {
        let mut silent = std::process::Command::new("cat");
        let mut child = silent.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (_to, mut from) = (child.stdin.take(), child.stdout.take().unwrap());
        let (calls, observed) = mpsc::channel();
        calls.send(()).unwrap();
        supervise(child, &observed, Duration::from_millis(1));
        assert_eq!(read_frame(&mut from).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
