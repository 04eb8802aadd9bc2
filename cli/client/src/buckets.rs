//! The user's own S3 buckets. Their credentials stay in this process: machines get presigned URLs, and
//! the data of trainings and batches is read here.

use crate::{
    Client, Error, ErrorKind, JobState, Notice, Observer, Result, TransferDirection,
    cache::CacheEntry,
    transfer::{self, Readers, Uploader, packing::run_blocking},
};
use matrixai_buckets::{
    AwsSettings, Bucket, BucketError, ListedObject, Presigner, S3_SCHEME, S3Location, UploadBody,
    in_parallel,
};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_platform::names::{LocalNames, NameRules};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{Hash, sha256};
use prost::Message as _;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File},
    io::{Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The longest time for which S3 accepts a presigned URL, in seconds.
pub const LIFETIME_S_MAX: u32 = 7 * 86_400;
/// The shortest lifetime of URLs that a job may ask for, in seconds.
pub(crate) const LIFETIME_S_MIN: u32 = 10;
/// The longest time after which a failed renewal of a job's URLs is repeated.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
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
                if !bucket.settings().has_credentials() =>
            {
                return Err(Error::from(error)
                    .with_detail(". No credentials were found")
                    .with_hint(
                        ": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set AWS_PROFILE to a \
                         profile with credentials. An EC2 instance's role is used only if \
                         AWS_EC2_METADATA_SERVICE_ENDPOINT or the profile names its metadata service",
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

    /// Checks that every key can be a file's path. A caller that selects objects does so first, so
    /// that unrelated keys do not matter.
    pub(crate) fn check_keys(&self) -> Result<()> {
        Ok(self.objects.iter().try_for_each(|object| self.bucket.check_key(&object.key))?)
    }

    /// Returns an object's key below the prefix, or the name of the single object.
    pub(crate) fn relative<'a>(&'a self, object: &'a ListedObject) -> &'a str {
        self.prefix.as_ref().map_or(self.location.name(), |prefix| &object.key[prefix.len()..])
    }

    /// Downloads the objects into the user's cache, and returns the directory that has them under their
    /// relative keys, and the path of each object. Unchanged objects are not fetched again, and a partial one resumes.
    pub(crate) fn download(&self, observer: &dyn Observer) -> Result<(PathBuf, Vec<PathBuf>)> {
        self.check_keys()?;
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
            // Windows cannot truncate a file that is open for appending.
            let mut file = File::options()
                .create(true)
                .write(true)
                .truncate(false)
                .open(versions.join(name(object)))
                .map_err(local)?;
            // Without an entity tag, nothing shows that the object is still the same.
            let start = Some(file.metadata().map_err(local)?.len())
                .filter(|bytes| *bytes <= object.bytes && !object.etag.is_empty());
            match start {
                Some(bytes) => progress.skipped(bytes),
                None => file.set_len(0).map_err(local)?,
            }
            file.seek(SeekFrom::End(0)).map_err(local)?;
            let mut sink = |bytes: &[u8]| {
                file.write_all(bytes).map(|()| progress.transferred(bytes.len() as u64))
            };
            Ok::<_, Error>(self.bucket.read(object, start.unwrap_or(0)..object.bytes, &mut sink)?)
        })?;
        // Each set of versions has its own directory of links, which another process may be reading.
        let all: String = self.objects.iter().map(name).collect();
        let links = entry.path.join(hex::encode(&sha256(&[all.as_bytes()])[..8]));
        let root = links.join(NameRules::LOCAL.local_name(self.location.name()));
        let mut names = LocalNames::new(NameRules::LOCAL, &root);
        let paths: Vec<PathBuf> = self
            .objects
            .iter()
            .map(|object| root.join(names.local_path(self.relative(object))))
            .collect();
        for (object, path) in self.objects.iter().zip(&paths) {
            if !path.exists() {
                fs::create_dir_all(path.parent().unwrap_or(&root))
                    .and_then(|()| fs::hard_link(versions.join(name(object)), path))
                    .map_err(local)?;
            }
        }
        Ok((root, paths))
    }
}

/// Uploads files to a prefix, and replaces their paths by their URLs. `relative_key` returns the key of a
/// file below the prefix.
pub(crate) fn upload(
    prefix: &v1::BucketObject,
    relative_key: &(dyn Fn(&Path) -> String + Sync),
    files: &mut [(PathBuf, u64)],
    observer: &dyn Observer,
) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let bucket = open(&prefix.bucket)?;
    let key = |path: &Path| format!("{}{}", prefix.key, relative_key(path));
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
    let settings = AwsSettings::from_environment()?;
    // A renewal replaces signatures that may still work, so its credentials must be valid.
    let is_renewal = !transfers.signatures.is_empty();
    if is_renewal && !settings.has_credentials() {
        return Err(Error::usage("renewing a job's URLs needs the bucket's credentials")
            .with_hint(": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"));
    }
    let inputs = || transfers.inputs.iter().flat_map(|input| &input.object);
    let (outputs, prefix) = (
        || transfers.output.iter().flat_map(|of| &of.known),
        transfers.output.as_ref().and_then(|of| of.prefix.as_ref()),
    );
    let mut buckets: BTreeMap<&str, Bucket> = BTreeMap::new();
    for object in inputs().chain(prefix) {
        let Entry::Vacant(entry) = buckets.entry(object.bucket.as_str()) else { continue };
        let bucket = entry.insert(Bucket::open(&settings, &object.bucket)?);
        // A job keeps the addressing style with which it was submitted.
        if is_renewal && !object.url.starts_with(&bucket.object("").url) {
            *bucket = Bucket::open(&settings.with_other_addressing_style(), &object.bucket)?;
        }
        if !object.url.starts_with(&bucket.object("").url) {
            return Err(Error::usage(format!(
                "the job reads or writes {}, which the AWS settings do not lead to",
                object.url
            ))
            .with_hint(": check AWS_ENDPOINT_URL and AWS_PROFILE"));
        }
        if is_renewal {
            match bucket.check(&object.key) {
                // The machines may reach a bucket that this computer cannot reach at the moment.
                Ok(()) | Err(BucketError::Unreachable(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    let lifetime = Duration::from_secs(transfers.lifetime_s.into());
    let mut presigners: BTreeMap<&str, Presigner<'_>> = BTreeMap::new();
    for (name, bucket) in &buckets {
        presigners.insert(*name, Presigner::new(bucket, lifetime)?);
    }
    let presign = |objects: &mut dyn Iterator<Item = &v1::BucketObject>, writes| {
        let mut previous = String::new();
        let shortened = objects.map(|object| {
            let signed = presigners[object.bucket.as_str()].object(&object.key, writes);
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
        .map(|of| presigners[of.bucket.as_str()].prefix(&of.key))
        .transpose()?
        .unwrap_or_default();
    Ok(v1::BucketSignatures {
        inputs: presign(&mut inputs(), false),
        outputs: presign(&mut outputs(), true),
        form,
        lifetime_s: presigners
            .values()
            .map(Presigner::valid_for_s)
            .fold(transfers.lifetime_s, u32::min),
    })
}

/// Returns the time after which URLs that remain valid for this many seconds are renewed.
fn renewal_delay(valid_s: u64) -> Duration {
    Duration::from_secs(valid_s.max(LIFETIME_S_MIN.into())) / 3
}

pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Client {
    /// Presigns a job's requests, and stores the signatures where only its machines can read them.
    /// Returns their hash, and the time for which they are valid in seconds.
    pub(crate) async fn store_signatures(
        &self,
        signer: &Signer,
        (custody, cipher): (&v1::Custody, &Cipher),
        transfers: &v1::BucketTransfers,
    ) -> Result<(Hash, u32)> {
        let transfers = transfers.clone();
        let signatures = run_blocking(move || sign(&transfers)).await?;
        let readers = Readers::MachinesOf(transfer::vault(custody)?);
        let hash = Uploader { client: self, signer, readers }
            .put(&cipher.encrypt(DataRole::Urls, signatures.encode_to_vec()))
            .await?;
        Ok((hash, signatures.lifetime_s))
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

    /// Gives a job new presigned URLs, which its retries and recurring runs use too. Returns the time
    /// for which they are valid in seconds, or `None` if the job uses no bucket. That time is less than
    /// the job's URL lifetime if the credentials expire earlier.
    ///
    /// # Errors
    /// Fails if the job belongs to another account, if the credentials are missing, expired or
    /// refused, or if the AWS settings lead to another endpoint.
    pub async fn renew_urls(&self, signer: &Signer, job: &v1::Job) -> Result<Option<u32>> {
        let Some((custody, transfers)) = self.bucket_transfers(job).await? else { return Ok(None) };
        let (signatures, lifetime_s) = self
            .store_signatures(signer, (&custody, &self.own_job_cipher(&job.id).await?), &transfers)
            .await?;
        let renewal = v1::RenewUrls { job: job.id.clone(), signatures: signatures.into() };
        self.submit_one(signer, Kind::RenewUrls(renewal)).await?;
        Ok(Some(lifetime_s))
    }

    /// Renews a job's presigned URLs whenever a third of their validity has passed, until the job has
    /// closed. It returns at once for a job without a bucket. A failure is reported to the observer.
    pub async fn keep_urls_valid(&self, signer: &Signer, id: &[u8]) {
        let Ok(job) = self.job(id).await else { return };
        let Ok(Some((_, transfers))) = self.bucket_transfers(&job).await else { return };
        let (interval, mut expires_s) =
            (renewal_delay(transfers.lifetime_s.into()), transfers.expires_s);
        // URLs that expire early with their credentials count as partly used up.
        let mut wait =
            Duration::from_secs(expires_s.saturating_sub(now_s())).saturating_sub(2 * interval);
        loop {
            tokio::time::sleep(wait).await;
            if self.job(id).await.is_ok_and(|job| !JobState::of(&job).is_open()) {
                return;
            }
            wait = match self.renew_urls(signer, &job).await {
                Ok(valid_s) => {
                    let valid_s = u64::from(valid_s.unwrap_or(transfers.lifetime_s));
                    expires_s = now_s() + valid_s;
                    renewal_delay(valid_s)
                }
                Err(error) => {
                    self.observer().notice(Notice::UrlsNotRenewed(error));
                    let remaining_s = expires_s.saturating_sub(now_s());
                    let delay =
                        if remaining_s == 0 { interval } else { renewal_delay(remaining_s) };
                    delay.min(RETRY_DELAY_MAX)
                }
            };
        }
    }
}
