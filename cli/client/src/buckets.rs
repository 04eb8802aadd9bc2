//! The user's own S3 buckets. Their credentials stay in this process: machines get presigned URLs, and
//! the data of trainings and batches is read here.

use crate::{
    Client, Error, ErrorKind, JobState, Notice, Observer, Result, TransferDirection,
    cache::CacheEntry,
    transfer::{self, Readers, Uploader, packing::run_blocking},
};
use matrixai_buckets::{
    AwsSettings, Bucket, BucketError, ListedObject, S3_SCHEME, S3Location, UploadBody, in_parallel,
};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{Hash, sha256};
use prost::Message as _;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The longest time for which S3 accepts a presigned URL, in seconds.
pub const LIFETIME_S_MAX: u32 = 7 * 86_400;
/// The most objects below one prefix.
pub(crate) const OBJECTS_MAX: usize = 100_000;
const CACHE: &str = "buckets";

/// Whether an argument names something in a bucket.
#[must_use]
pub fn is_bucket_url(path: impl AsRef<Path>) -> bool {
    path.as_ref().to_str().is_some_and(|text| text.starts_with(S3_SCHEME))
}

impl From<BucketError> for Error {
    fn from(error: BucketError) -> Self {
        let kind = match error {
            BucketError::Invalid(_) => ErrorKind::Usage,
            BucketError::Refused(..) => ErrorKind::Refused,
            BucketError::Unreachable(_) => ErrorKind::Unreachable,
            BucketError::Local(_) => ErrorKind::Local,
        };
        Self::new(kind, error.to_string()).named("bucket")
    }
}

pub(crate) fn open(name: &str) -> Result<Bucket> {
    Ok(Bucket::open(&AwsSettings::from_environment()?, name)?)
}

/// The objects that an `s3://` URL names: one object, or all below a prefix.
#[derive(Debug)]
pub(crate) struct NamedObjects {
    pub(crate) bucket: Bucket,
    pub(crate) location: S3Location,
    pub(crate) objects: Vec<ListedObject>,
    /// The prefix of all keys, or `None` if the URL names a single object.
    prefix: Option<String>,
}

impl NamedObjects {
    /// Finds the objects, of which there is at least one. This call blocks.
    pub(crate) fn find(url: &str) -> Result<Self> {
        let location: S3Location = url.parse()?;
        let bucket = open(&location.bucket)?;
        let found = match (location.prefix() != location.key)
            .then(|| bucket.find(&location.key))
            .transpose()
        {
            // A refusal of HEAD has no reason, which the listing then gives.
            Err(BucketError::Refused(..)) => None,
            found => found?.flatten(),
        };
        if let Some(object) = found {
            return Ok(Self { bucket, location, objects: vec![object], prefix: None });
        }
        let objects = match bucket.list(&location.prefix(), OBJECTS_MAX) {
            Err(error @ BucketError::Refused(401 | 403, _))
                if !AwsSettings::from_environment()?.has_credentials() =>
            {
                return Err(Error::from(error)
                    .with_detail(". No credentials were found")
                    .with_hint(
                        ": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
                    ));
            }
            objects => objects?,
        };
        if objects.is_empty() {
            return Err(Error::usage(format!(
                "{url}: the bucket has no such object, and none below that prefix"
            ))
            .named("bucket"));
        }
        Ok(Self { bucket, prefix: Some(location.prefix()), location, objects })
    }

    pub(crate) const fn is_prefix(&self) -> bool {
        self.prefix.is_some()
    }

    /// Returns an object's key below the prefix, or the name of the single object.
    pub(crate) fn relative<'a>(&'a self, object: &'a ListedObject) -> &'a str {
        self.prefix.as_ref().map_or(self.location.name(), |prefix| &object.key[prefix.len()..])
    }

    /// Downloads the objects into the user's cache, and returns the directory that has them under their
    /// relative keys. Unchanged objects are not fetched again, and a partial one resumes.
    pub(crate) fn download(&self, observer: &dyn Observer) -> Result<PathBuf> {
        CacheEntry::prune(CACHE);
        let entry = CacheEntry::open(
            CACHE,
            &sha256(&[self.bucket.object(&self.location.key).url.as_bytes()]),
        )?;
        let versions = entry.path.join("versions");
        let progress = observer
            .transfer(TransferDirection::Download, self.objects.iter().map(|of| of.bytes).sum());
        let local = |error| Error::local(&format!("write {}", entry.path.display()), error);
        let name = |of: &ListedObject| {
            hex::encode(sha256(&[format!("{:?}", (&of.key, &of.etag, of.bytes)).as_bytes()]))
        };
        fs::create_dir_all(&versions).map_err(local)?;
        in_parallel(self.objects.len(), |position| {
            let object = &self.objects[position];
            let mut file = File::options()
                .create(true)
                .append(true)
                .open(versions.join(name(object)))
                .map_err(local)?;
            // Without an entity tag, nothing shows that the object is still the same.
            let start = Some(file.metadata().map_err(local)?.len())
                .filter(|bytes| *bytes <= object.bytes && !object.etag.is_empty());
            match start {
                Some(bytes) => progress.skipped(bytes),
                None => file.set_len(0).map_err(local)?,
            }
            let mut sink = |bytes: &[u8]| {
                file.write_all(bytes).map(|()| progress.transferred(bytes.len() as u64))
            };
            Ok::<_, Error>(self.bucket.read(object, start.unwrap_or(0)..object.bytes, &mut sink)?)
        })?;
        // Each set of versions has its own directory of links, which another process may be reading.
        let all: String = self.objects.iter().map(name).collect();
        let root = entry
            .path
            .join(hex::encode(&sha256(&[all.as_bytes()])[..8]))
            .join(self.location.name());
        for object in &self.objects {
            let path = root.join(self.relative(object));
            if !path.exists() {
                fs::create_dir_all(path.parent().unwrap_or(&root))
                    .and_then(|()| fs::hard_link(versions.join(name(object)), path))
                    .map_err(local)?;
            }
        }
        Ok(root)
    }
}

/// Uploads files below `root` to a prefix, and replaces their paths by their URLs.
pub(crate) fn upload(
    prefix: &v1::BucketObject,
    root: &Path,
    files: &mut [(PathBuf, u64)],
    observer: &dyn Observer,
) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let bucket = open(&prefix.bucket)?;
    let key = |path: &Path| {
        format!("{}{}", prefix.key, path.strip_prefix(root).unwrap_or(path).display())
    };
    let progress =
        observer.transfer(TransferDirection::Upload, files.iter().map(|(_, bytes)| bytes).sum());
    in_parallel(files.len(), |position| {
        let (path, bytes) = &files[position];
        bucket
            .write(
                &key(path),
                &UploadBody::File(File::open(path).map_err(BucketError::Local)?, *bytes),
            )
            .map(|()| progress.transferred(*bytes))
    })?;
    files
        .iter_mut()
        .for_each(|(path, _)| *path = format!("{S3_SCHEME}{}/{}", prefix.bucket, key(path)).into());
    Ok(())
}

/// Presigns all requests of a job. This call blocks.
fn sign(transfers: &v1::BucketTransfers) -> Result<v1::BucketSignatures> {
    let (lifetime, mut buckets) =
        (Duration::from_secs(transfers.lifetime_s.into()), BTreeMap::new());
    let inputs = || transfers.inputs.iter().flat_map(|input| &input.object);
    let (outputs, prefix) = (
        || transfers.output.iter().flat_map(|of| &of.known),
        transfers.output.as_ref().and_then(|of| of.prefix.as_ref()),
    );
    for object in inputs().chain(prefix) {
        if let Entry::Vacant(entry) = buckets.entry(&object.bucket)
            && !object.url.starts_with(&entry.insert(open(&object.bucket)?).object("").url)
        {
            return Err(Error::usage(format!(
                "the job reads or writes {}, which the AWS settings do not lead to",
                object.url
            ))
            .with_hint(": check AWS_ENDPOINT_URL and AWS_PROFILE"));
        }
    }
    let presign = |objects: &mut dyn Iterator<Item = &v1::BucketObject>, writes| {
        let mut previous = String::new();
        let shortened = objects.map(|object| {
            let signed = buckets[&object.bucket].presign(&object.key, writes, lifetime);
            let is_repeated =
                std::mem::replace(&mut previous, signed.query.clone()) == signed.query;
            v1::UrlSignature {
                query: if is_repeated { String::new() } else { signed.query },
                ..signed
            }
        });
        shortened.collect()
    };
    let form = prefix
        .map(|of| buckets[&of.bucket].presign_prefix(&of.key, lifetime))
        .transpose()?
        .unwrap_or_default();
    Ok(v1::BucketSignatures {
        inputs: presign(&mut inputs(), false),
        outputs: presign(&mut outputs(), true),
        form,
    })
}

pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Client {
    /// Presigns a job's requests, and stores the signatures where only its machines can read them.
    pub(crate) async fn store_signatures(
        &self,
        signer: &Signer,
        (custody, cipher): (&v1::Custody, &Cipher),
        transfers: &v1::BucketTransfers,
    ) -> Result<Hash> {
        let transfers = transfers.clone();
        let signatures = run_blocking(move || sign(&transfers)).await?.encode_to_vec();
        Uploader { client: self, signer, readers: Readers::MachinesOf(transfer::vault(custody)?) }
            .put(&cipher.encrypt(DataRole::Urls, signatures))
            .await
    }

    async fn bucket_transfers(
        &self,
        job: &v1::Job,
    ) -> Result<Option<(v1::Custody, v1::BucketTransfers)>> {
        let Some(array) = job.array.as_ref().filter(|array| array.verification.is_none()) else {
            return Ok(None);
        };
        Ok(array
            .custody
            .clone()
            .zip(self.decrypt_bundle(&self.own_job_cipher(&job.id).await?, array).await?.buckets))
    }

    /// Gives a job new presigned URLs, which its retries and recurring runs use too. Returns their
    /// lifetime in seconds, or `None` if the job uses no bucket.
    ///
    /// # Errors
    /// Fails if the job belongs to another account, or if the AWS settings lead to another endpoint.
    pub async fn renew_urls(&self, signer: &Signer, job: &v1::Job) -> Result<Option<u32>> {
        let Some((custody, transfers)) = self.bucket_transfers(job).await? else { return Ok(None) };
        // Unsigned URLs would replace signed ones that still work.
        if !run_blocking(|| Ok(AwsSettings::from_environment()?.has_credentials())).await? {
            return Err(Error::usage("renewing a job's URLs needs the bucket's credentials")
                .with_hint(": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"));
        }
        let signatures = self
            .store_signatures(signer, (&custody, &self.own_job_cipher(&job.id).await?), &transfers)
            .await?
            .into();
        self.submit_one(signer, Kind::RenewUrls(v1::RenewUrls { job: job.id.clone(), signatures }))
            .await?;
        Ok(Some(transfers.lifetime_s))
    }

    /// Renews a job's presigned URLs whenever a third of their lifetime has passed, until the job has
    /// closed. It returns at once for a job without a bucket. A failure is reported to the observer.
    pub async fn keep_urls_valid(&self, signer: &Signer, id: &[u8]) {
        const RETRY: Duration = Duration::from_secs(60);
        let Ok(job) = self.job(id).await else { return };
        let Ok(Some((_, transfers))) = self.bucket_transfers(&job).await else { return };
        let interval = Duration::from_secs(transfers.lifetime_s.into()) / 3;
        let mut wait = Duration::from_secs(transfers.expires_s.saturating_sub(now_s()))
            .saturating_sub(2 * interval);
        loop {
            tokio::time::sleep(wait).await;
            if self.job(id).await.is_ok_and(|job| !JobState::of(&job).is_open()) {
                return;
            }
            wait = match self.renew_urls(signer, &job).await {
                Ok(_) => interval,
                Err(error) => {
                    self.observer().notice(Notice::UrlsNotRenewed(error));
                    interval.min(RETRY)
                }
            };
        }
    }
}
