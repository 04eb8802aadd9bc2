//! The transfers that a machine makes with the presigned requests of a job.

use crate::{
    BucketError, S3Location, Transport, UploadBody,
    bucket::signed_url,
    error::Result,
    form, in_parallel,
    location::is_plain_key,
    transport::{Attempt, Pinned, changed, retrying},
};
use matrixai_proto::v1::{
    BucketInput, BucketObject, BucketOutput, BucketSignatures, BucketTransfers, UrlSignature,
};
use matrixai_protocol::Sha256;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Seek as _, SeekFrom, Write as _},
    path::Path,
    sync::{Arc, OnceLock, PoisonError, RwLock},
};
use ureq::http::Method;

/// The size of the ranges in which an object is downloaded, and for which its hashes are pinned.
pub const PART_BYTES: u64 = 16 << 20;
/// The size of the largest object that S3 accepts in one request.
const SINGLE_UPLOAD_BYTES_MAX: u64 = 5 << 30;

/// A job's transfers, with their newest signatures.
pub struct SignedTransfers {
    plan: BucketTransfers,
    /// The position of each known output, by key.
    known: BTreeMap<String, usize>,
    transport: Transport,
    signatures: RwLock<Arc<Signatures>>,
    /// The reason why the bucket has refused a form or could not be reached, after which the job's
    /// other files do not try again.
    failure: RwLock<OnceLock<String>>,
}

#[derive(Default)]
struct Signatures {
    wire: BucketSignatures,
    /// The positions of the inputs and of the outputs whose signatures state a query.
    queries: [Vec<usize>; 2],
}

// The fields are omitted because the signatures grant access.
impl std::fmt::Debug for SignedTransfers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SignedTransfers").finish_non_exhaustive()
    }
}

/// Returns the key under which an output of the task with this index is stored.
#[must_use]
pub fn output_key(output: &BucketOutput, index: u64, path: &str) -> String {
    let prefix = output.prefix.as_ref().map_or("", |of| &of.key);
    if output.by_task { format!("{prefix}{index}/{path}") } else { format!("{prefix}{path}") }
}

impl SignedTransfers {
    /// Prepares the transfers, which need [`SignedTransfers::sign`] before their first use.
    #[must_use]
    pub fn new(plan: BucketTransfers, transport: Transport) -> Self {
        let known = plan
            .output
            .iter()
            .flat_map(|of| &of.known)
            .map(|object| object.key.clone())
            .zip(0..)
            .collect();
        Self { plan, known, transport, signatures: RwLock::default(), failure: RwLock::default() }
    }

    /// Returns the objects of the transfers.
    #[must_use]
    pub const fn plan(&self) -> &BucketTransfers {
        &self.plan
    }

    /// Replaces the signatures, also for the transfers that are running.
    pub fn sign(&self, signatures: BucketSignatures) {
        let queries = [&signatures.inputs, &signatures.outputs].map(|all| {
            (0..all.len()).filter(|position| !all[*position].query.is_empty()).collect()
        });
        let signatures = Signatures { wire: signatures, queries };
        *self.signatures.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(signatures);
        *self.failure.write().unwrap_or_else(PoisonError::into_inner) = OnceLock::new();
    }

    /// Returns the time for which the current signatures were valid when they were made, in seconds.
    #[must_use]
    pub fn lifetime_s(&self) -> u32 {
        match self.signatures().wire.lifetime_s {
            0 => self.plan.lifetime_s,
            stated => stated,
        }
    }

    fn signatures(&self) -> Arc<Signatures> {
        Arc::clone(&self.signatures.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Downloads the inputs into the empty files at their paths below `root`, in parallel ranges.
    ///
    /// # Errors
    /// Fails if an object has changed or cannot be had, or if a file cannot be written.
    pub fn download(&self, root: &Path, proceed: &(dyn Fn() -> bool + Sync)) -> Result<()> {
        let ranges = |(position, input): (usize, &BucketInput)| {
            (0..input.bytes.div_ceil(PART_BYTES)).map(move |part| (position, part))
        };
        let parts: Vec<(usize, u64)> =
            self.plan.inputs.iter().enumerate().flat_map(ranges).collect();
        in_parallel(parts.len(), |number| self.download_part(root, parts[number], proceed))
    }

    fn download_part(
        &self,
        root: &Path,
        (position, part): (usize, u64),
        proceed: &(dyn Fn() -> bool + Sync),
    ) -> Result<()> {
        let input = &self.plan.inputs[position];
        let object = input.object.clone().unwrap_or_default();
        let (name, start) = (name_of(&object, &object.key), part * PART_BYTES);
        let mut file =
            File::options().write(true).open(root.join(&input.path)).map_err(BucketError::Local)?;
        file.seek(SeekFrom::Start(start)).map_err(BucketError::Local)?;
        let mut hasher = (!input.parts.is_empty()).then(Sha256::new);
        let mut sink = |bytes: &[u8]| {
            hasher.iter_mut().for_each(|hasher| hasher.update(bytes));
            file.write_all(bytes)
        };
        let url = || self.signatures().url(&object, false, position);
        let pinned = Pinned { name: &name, etag: &input.etag, bytes: input.bytes };
        self.transport.read(
            pinned,
            &url,
            start..input.bytes.min(start + PART_BYTES),
            &mut sink,
            proceed,
        )?;
        let is_intact = hasher.is_none_or(|hasher| {
            input.parts.get(part as usize).is_some_and(|hash| hasher.finish()[..] == *hash)
        });
        is_intact.then_some(()).ok_or_else(|| changed(&name))
    }

    /// Stores an output of the task with this index, and returns its `s3://` URL.
    ///
    /// # Errors
    /// Fails if the file has more than 5 GiB, if its path cannot be a key, or if the bucket refuses it.
    pub fn upload(
        &self,
        index: u64,
        path: &str,
        body: &UploadBody,
        proceed: &(dyn Fn() -> bool + Sync),
    ) -> Result<String> {
        let missing = || BucketError::Invalid("the job has no bucket for its outputs".to_owned());
        let (output, bucket) = self
            .plan
            .output
            .as_ref()
            .and_then(|of| Some((of, of.prefix.as_ref()?)))
            .ok_or_else(missing)?;
        let key = output_key(output, index, path);
        let (name, known) = (name_of(bucket, &key), self.known.get(&key).copied());
        // S3 replaces this placeholder in a form's key.
        if body.bytes() > SINGLE_UPLOAD_BYTES_MAX
            || !is_plain_key(&key)
            || key.contains("${filename}")
        {
            return Err(BucketError::Invalid(format!(
                "{name} has more than 5 GiB, or a name that a presigned request cannot create"
            )));
        }
        let failure = || self.failure.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(reason) = failure().get().filter(|_| known.is_none()) {
            return Err(BucketError::Unreachable(reason.clone()));
        }
        let sent = retrying(proceed, || {
            let (signatures, reader) = (self.signatures(), body.reader(0..body.bytes()));
            let mut contents = Stoppable(
                reader.map_err(|error| Attempt::Final(BucketError::Local(error)))?,
                proceed,
            );
            if let Some(position) = known {
                let url = signatures
                    .url(&output.known[position], true, position)
                    .map_err(Attempt::Final)?;
                return self.transport.call(
                    &name,
                    (Method::PUT, &url),
                    &[],
                    Some((&mut contents, body.bytes())),
                );
            }
            let random = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new());
            let boundary = hex::encode(
                random
                    .map_err(|_| {
                        Attempt::Final(BucketError::Local(io::Error::other(
                            "the random source failed",
                        )))
                    })?
                    .expose(),
            );
            let ([head, tail], kind) = (
                form::enclose(&signatures.wire.form, &key, &boundary),
                format!("multipart/form-data; boundary={boundary}"),
            );
            let bytes = body.bytes() + (head.len() + tail.len()) as u64;
            let mut whole = head.as_bytes().chain(contents).chain(tail.as_bytes());
            self.transport.call(
                &name,
                (Method::POST, &bucket.url),
                &[("content-type", &kind)],
                Some((&mut whole, bytes)),
            )
        });
        if let Err(
            error @ (BucketError::Unreachable(_) | BucketError::Refused(403 | 405 | 501, _)),
        ) = &sent
        {
            failure().get_or_init(|| error.to_string());
        }
        sent.map(|response| {
            drop(io::copy(&mut response.into_body().into_reader().take(1 << 16), &mut io::sink()))
        })
        .map(|()| name)
    }
}

/// A reader that fails once its transfer is no longer wanted.
struct Stoppable<'a, R>(R, &'a (dyn Fn() -> bool + Sync));

impl<R: Read> Read for Stoppable<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1() {
            self.0.read(buffer)
        } else {
            Err(io::Error::other("the transfer was cancelled"))
        }
    }
}

fn name_of(object: &BucketObject, key: &str) -> String {
    S3Location { bucket: object.bucket.clone(), key: key.to_owned() }.to_string()
}

impl Signatures {
    /// Returns the signed URL of the input or output at a position. An empty query repeats the one before it.
    fn url(&self, object: &BucketObject, is_output: bool, position: usize) -> Result<String> {
        let (all, stated) = (
            if is_output { &self.wire.outputs } else { &self.wire.inputs },
            &self.queries[usize::from(is_output)],
        );
        let own = all.get(position).ok_or_else(|| {
            BucketError::Invalid("the job lacks the signature of an object".to_owned())
        })?;
        let query = stated[..stated.partition_point(|of| *of <= position)]
            .last()
            .map(|of| all[*of].query.clone());
        Ok(signed_url(
            object,
            &UrlSignature { query: query.unwrap_or_default(), signature: own.signature.clone() },
        ))
    }
}
