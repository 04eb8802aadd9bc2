//! Turns a job's `s3://` inputs and its `upload_to` into the transfers of its bundle.

use super::{ArraySpec, inputs::Input};
use crate::{
    Error, Notice, Observer, Result, TransferDirection,
    buckets::{self, LIFETIME_S_MAX, LIFETIME_S_MIN, NamedObjects, OBJECTS_MAX, is_bucket_url},
    transfer::packing::{Source, UploadEntry},
};
use matrixai_buckets::{
    AwsSettings, ListedObject, PART_BYTES, S3Location, in_parallel, output_key,
};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, Sha256};
use std::sync::OnceLock;

/// The most outputs that get a presigned PUT request. The others use the form.
const KNOWN_OUTPUTS_MAX: u64 = 10_000;
/// The default lifetime of URLs that temporary credentials sign, in seconds. Sessions often last an hour.
const TEMPORARY_LIFETIME_S: u32 = 3_600;

/// Lists the objects of each bucket input, together with the name that the job gives that input.
fn find(spec: &ArraySpec) -> impl Iterator<Item = Result<(Option<&str>, NamedObjects)>> {
    let inputs = spec.inputs.iter().map(|text| Input::split(text));
    inputs.filter(|input| is_bucket_url(input.source)).map(|Input { name, source }| {
        NamedObjects::find(&source.to_string_lossy()).map(|named| (name, named))
    })
}

/// Returns an object's path in the working directory. A prefix becomes a directory. The default
/// `name` is the last part of the URL.
fn path_of(name: Option<&str>, named: &NamedObjects, object: &ListedObject) -> String {
    let name = name.unwrap_or(named.location.name());
    if named.is_prefix() { format!("{name}/{}", named.relative(object)) } else { name.to_owned() }
}

/// Downloads the bucket inputs of a job in the virtual machine, which are uploaded like local files,
/// because the referee and the receipt need them.
pub(super) fn downloaded(spec: &ArraySpec, observer: &dyn Observer) -> Result<Vec<UploadEntry>> {
    let mut files = Vec::new();
    for named in find(spec) {
        let (name, named) = named?;
        if named.objects.iter().map(|object| object.bytes).sum::<u64>()
            > matrixai_vm::MEMORY_BYTES_MAX
        {
            return Err(Error::usage(format!(
                "{} does not fit into the virtual machine's 4 GiB",
                named.location
            )));
        }
        let (_, paths) = named.download(observer)?;
        files.extend(named.objects.iter().zip(paths).map(|(object, local)| UploadEntry {
            path: path_of(name, &named, object),
            source: Source::Explicit(local),
            bytes: object.bytes,
            executable: false,
        }));
    }
    Ok(files)
}

/// Lists a job's bucket inputs and describes its outputs. Returns `None` if it has neither. The inputs of
/// a verified program are read once, for their hashes.
pub(super) fn transfers(
    spec: &ArraySpec,
    (tasks, outputs): (u64, &[String]),
    observer: &dyn Observer,
) -> Result<Option<v1::BucketTransfers>> {
    let upload_to = spec.upload_to.as_deref();
    let output = upload_to.map(|url| output(spec, url, (tasks, outputs), observer)).transpose()?;
    let mut inputs = Vec::new();
    for named in find(spec).take(if spec.wasm.is_some() { 0 } else { usize::MAX }) {
        let (name, named) = named?;
        named.check_keys()?;
        let hashes = if spec.asks_for_reruns() {
            part_hashes(&named, observer)?
        } else {
            vec![Vec::new(); named.objects.len()]
        };
        inputs.extend(named.objects.iter().zip(hashes).map(|(object, parts)| v1::BucketInput {
            object: Some(named.bucket.object(&object.key)),
            path: path_of(name, &named, object),
            bytes: object.bytes,
            etag: object.etag.clone(),
            parts,
        }));
    }
    if inputs.is_empty() && output.is_none() {
        return Ok(None);
    }
    let default_s = if AwsSettings::from_environment()?.is_temporary() {
        TEMPORARY_LIFETIME_S
    } else {
        LIFETIME_S_MAX
    };
    let lifetime_s = spec.url_lifetime.unwrap_or(default_s);
    if inputs.len() > OBJECTS_MAX {
        return Err(Error::usage(format!("a job reads at most {OBJECTS_MAX} objects")));
    }
    if !(LIFETIME_S_MIN..=LIFETIME_S_MAX).contains(&lifetime_s) {
        return Err(Error::usage("--url-lifetime must be from 10 s to 7 days"));
    }
    if !spec.runs_program() {
        return Err(Error::usage("a bucket requires a program: put it after --"));
    }
    Ok(Some(v1::BucketTransfers { inputs, output, lifetime_s, ..Default::default() }))
}

fn output(
    spec: &ArraySpec,
    url: &str,
    (tasks, outputs): (u64, &[String]),
    observer: &dyn Observer,
) -> Result<v1::BucketOutput> {
    if outputs.is_empty() {
        return Err(Error::usage(
            "--upload-to needs the outputs that go there: name them with --keep",
        ));
    }
    let location: S3Location = url.parse()?;
    let (bucket, prefix) = (buckets::open(&location.bucket)?, location.prefix());
    let accepts_forms = bucket.accepts_forms(&prefix)?;
    bucket.check(&prefix)?;
    // The outputs of a verified job pass through the coordinators on every server.
    if !accepts_forms && !spec.asks_for_reruns() {
        observer.notice(Notice::NoFormUploads { url: location.to_string() });
    }
    let mut output = v1::BucketOutput {
        prefix: Some(bucket.prefix(&prefix)),
        known: Vec::new(),
        by_task: tasks != 1 || spec.open,
    };
    for index in 0..tasks.min(KNOWN_OUTPUTS_MAX / outputs.len() as u64) {
        let paths = outputs.iter().map(|path| path.replace("{index}", &index.to_string()));
        let known: Vec<_> = paths
            .filter(|path| !path.contains(['*', '?', '[', '{']))
            .map(|path| bucket.object(&output_key(&output, index, &path)))
            .collect();
        output.known.extend(known);
    }
    Ok(output)
}

/// Returns the hashes of the parts of each object.
fn part_hashes(named: &NamedObjects, observer: &dyn Observer) -> Result<Vec<Vec<Vec<u8>>>> {
    let hashes: Vec<Vec<OnceLock<Hash>>> = named
        .objects
        .iter()
        .map(|of| vec![OnceLock::new(); of.bytes.div_ceil(PART_BYTES) as usize])
        .collect();
    let parts: Vec<_> = named
        .objects
        .iter()
        .zip(&hashes)
        .flat_map(|(object, all)| (0..).zip(all).map(move |part| (object, part)))
        .collect();
    let progress = observer
        .transfer(TransferDirection::Download, named.objects.iter().map(|of| of.bytes).sum());
    in_parallel(parts.len(), |position| {
        let ((object, (part, hash)), mut hasher) = (parts[position], Sha256::new());
        let mut sink = |bytes: &[u8]| {
            hasher.update(bytes);
            progress.transferred(bytes.len() as u64);
            Ok(())
        };
        named.bucket.read(
            object,
            part * PART_BYTES..object.bytes.min((part + 1) * PART_BYTES),
            &mut sink,
        )?;
        hash.get_or_init(|| hasher.finish());
        Ok::<_, Error>(())
    })?;
    Ok(hashes
        .iter()
        .map(|all| all.iter().filter_map(|hash| Some(hash.get()?.to_vec())).collect())
        .collect())
}
