//! Moves the parts of a job that must stay off the ledger (command line, environment, files, image
//! and secrets) into a bundle.

use super::{bucket_inputs, inputs, mounts};
use super::{
    directory::{self, parent_dirs},
    environment,
    spec::{ArraySpec, Layers},
    verified,
};
use crate::buckets::is_bucket_url;
use crate::{
    Error, Notice, Observer, Result,
    catalog::lookup::is_reference,
    text,
    transfer::{
        self,
        packing::{Source, UploadEntry},
    },
};
use matrixai_images::{FoundImage, Lookup, RetrySleep};
use matrixai_proto::v1;
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX,
    array::{ArrayError, PARTS_MAX, Program, SECRETS_BYTES_MAX, Work, is_contained_path},
    sha256,
};
use prost::Message as _;
use std::{collections::BTreeSet, fmt, mem::take, path::Path, sync::Arc};

/// The container registry that workers pull images from unless their owners list others.
const DEFAULT_REGISTRY: &str = "docker.io";
/// The placeholder that the ledger stores in place of a bundle's real checkpoint directory.
const CHECKPOINT: &str = "checkpoint";
/// The default image architecture: that of most rentable machines, regardless of the local one.
const DEFAULT_ARCHITECTURE: &str = "amd64";

/// A job's bundle (its private command, environment and files) that has not been uploaded yet.
#[derive(Clone)]
pub(super) struct PendingBundle {
    /// The bundle, still without its files, its secrets and the parts of its image layers.
    pub(super) bundle: v1::Bundle,
    pub(super) files: Vec<UploadEntry>,
    /// The job's container image, if its layers are uploaded with the job.
    pub(super) copied: Option<Arc<FoundImage>>,
    /// The job's encoded secrets, which are empty if it has none.
    pub(super) secrets: Vec<u8>,
    /// Whether the files to upload include the user's project directory.
    pub(super) has_folder: bool,
    /// Whether the job's task receives this process's standard input.
    pub(super) takes_stdin: bool,
    /// Whether the empty directory `/tmp` of the virtual machine is added to the files.
    pub(super) adds_tmp: bool,
}

impl PendingBundle {
    /// Returns an upper bound on the number of bytes to upload.
    pub(super) fn bytes(&self) -> u64 {
        let layers = self.copied.iter().flat_map(|image| &image.layers).map(|layer| layer.bytes);
        self.files.iter().map(|file| file.bytes).chain(layers).fold(0, u64::saturating_add)
    }
}

impl fmt::Debug for PendingBundle {
    /// Formats the bundle for debugging, omitting the secrets and the environment variables.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingBundle").field("files", &self.files.len()).finish_non_exhaustive()
    }
}

/// Moves the fields that must stay off the ledger from `program` into a bundle. A public job that
/// needs no bundle keeps them, and its inputs become plain artifacts, so that it also runs on older
/// clusters and workers.
pub(super) fn split_off_bundle(
    spec: &ArraySpec,
    base: &Path,
    tasks: u64,
    program: &mut v1::Program,
    artifacts: &mut Vec<Vec<u8>>,
    observer: &Arc<dyn Observer>,
) -> Result<(Option<v1::Custody>, Option<PendingBundle>)> {
    check_options(spec)?;
    mounts::check(spec, tasks)?;
    let inputs = inputs::of(spec, base)?;
    let mut files: Vec<UploadEntry> = Vec::new();
    for input in inputs.iter().filter(|of| !is_reference(of.source) && !is_bucket_url(of.source)) {
        crate::urls::refuse(input.source).map_err(|error| error.context("an input"))?;
        files.extend(directory::named_input(input.name, input.source, base, observer.as_ref())?);
    }
    directory::report_crlf_scripts(&files, observer.as_ref());
    if spec.wasm.is_some() {
        files.extend(bucket_inputs::downloaded(spec, observer.as_ref())?);
    }
    let buckets = bucket_inputs::transfers(spec, (tasks, &program.outputs), observer.as_ref())?;
    let virtual_machine = verified::add_module(spec, base, &mut program.argv, &mut files)?;
    if virtual_machine.is_some() {
        // The kind was derived before the module's name became the first argument.
        program.kind.clear();
    }
    let in_container = spec.image.is_some()
        || spec.has_environment()
        || spec.internet
        || !spec.volumes.is_empty()
        || spec.gang_network() == matrixai_protocol::array::GangNetwork::Private;
    let plain = inputs.iter().all(|input| !base.join(input.source).is_dir())
        && files.iter().all(|file| file.bytes <= ARTIFACT_BYTES_MAX && !file.path.contains('/'))
        && BTreeSet::from_iter(files.iter().map(|file| &file.path)).len() == files.len();
    let takes_stdin = spec.offers_stdin && tasks == 1 && !spec.open && spec.runs_program();
    let needs_bundle = in_container
        || takes_stdin
        || spec.interaction.is_some()
        || !spec.secrets.is_empty()
        || buckets.is_some();
    if spec.public && plain && !needs_bundle {
        for UploadEntry { path, source, executable, .. } in files {
            let bytes = match source {
                Source::Explicit(path) | Source::Discovered(path) => text::bytes(&path)?,
                Source::Buffered(bytes) => Arc::unwrap_or_clone(bytes),
                // These entries come only from directories, and a job with a directory always has a
                // bundle.
                Source::Folder | Source::Link(_) => continue,
            };
            program.inputs.push(v1::InputFile {
                path,
                sha256: sha256(&[&bytes]).to_vec(),
                executable,
            });
            artifacts.push(bytes);
        }
        return Ok((None, None));
    }
    // These entries only reserve the paths of the objects, which the machines download themselves.
    let objects = buckets.iter().flat_map(|of| &of.inputs).map(|of| UploadEntry {
        path: of.path.clone(),
        source: Source::Link(String::new()),
        bytes: 0,
        executable: false,
    });
    files.extend(objects);
    check_program(&spec.name, program, &files)?;
    inputs::report_merges(&inputs, observer.as_ref());
    let mut custody = v1::Custody {
        vault: transfer::random()?.to_vec(),
        public: spec.public,
        ..Default::default()
    };
    let (argv, env, outputs) =
        (take(&mut program.argv), take(&mut program.env), take(&mut program.outputs));
    if !spec.runs_program() {
        // A job without a program needs no bundle of command and files, because nothing would read
        // it.
        return Ok((Some(custody), None));
    }
    let (secrets, checkpoint) = (secrets(spec)?, take(&mut program.checkpoint));
    if !checkpoint.is_empty() {
        CHECKPOINT.clone_into(&mut program.checkpoint);
    }
    let work = if virtual_machine.is_some() { Work::Wasm } else { Work::Bundle };
    work.kind().clone_into(&mut program.kind);

    let found =
        spec.image.as_deref().map(|name| find_image(name, spec, base, observer)).transpose()?;
    let environment = match &spec.requirements {
        Some(path) => Some(environment::of_requirements(path, base)?),
        None => spec.uv.then(|| environment::of_project(base)).transpose()?,
    };
    let (environment, needed) = environment.unzip();
    let names_program = !argv.is_empty() || spec.entrypoint.is_some();
    let has_folder = (found.is_some() || environment.is_some()) && names_program && !spec.no_folder;
    if has_folder {
        let (project_files, omitted) = directory::project_files(
            base,
            found.as_ref().and_then(|(found, _)| found.file.as_deref()),
        )?;
        observer.notice(directory::summary(&project_files));
        omitted.report(observer.as_ref());
        directory::report_crlf_scripts(&project_files, observer.as_ref());
        files = overlay(files, project_files);
    }
    let mut files = overlay(needed.unwrap_or_default(), files);
    directory::check_count(files.len(), "pack some of them into an archive (`tar`)")?;

    files.retain(|file| !matches!(&file.source, Source::Link(target) if target.is_empty()));
    let adds_tmp = virtual_machine.is_some() && verified::has_room_for_tmp(&files);

    // This is a placeholder: the bundle's hash is known only after its parts are uploaded, but
    // planning happens earlier.
    custody.bundle = vec![0; 32];
    custody.container = in_container;
    custody.internet = spec.internet || environment.is_some();
    custody.arch = found.as_ref().map(|(found, _)| found.architecture.clone()).unwrap_or_default();
    let image = found.as_ref().map(|(found, layers)| image_to_wire(spec, found, *layers));
    let container = in_container.then_some(v1::Container {
        image,
        environment,
        internet: spec.internet,
        keeps_all: false,
    });
    let salt = transfer::random()?.to_vec();
    let interaction = spec.interaction;
    let bundle = v1::Bundle {
        salt,
        argv,
        env,
        outputs,
        checkpoint,
        container,
        interaction,
        virtual_machine,
        volumes: mounts::of(spec),
        buckets,
        ..v1::Bundle::default()
    };
    let copied =
        found.filter(|(_, layers)| *layers == Layers::Copy).map(|(found, _)| Arc::new(found));
    Ok((
        Some(custody),
        Some(PendingBundle { bundle, files, copied, secrets, has_folder, takes_stdin, adds_tmp }),
    ))
}

/// Refuses a job whose options contradict each other.
fn check_options(spec: &ArraySpec) -> Result<()> {
    let of_image = spec.platform.is_some()
        || spec.workdir.is_some()
        || spec.layers.is_some()
        || spec.entrypoint.is_some();
    let of_program = spec.has_environment() || spec.internet || !spec.secrets.is_empty();
    let reason = if of_image && spec.image.is_none() {
        "platform, workdir, entrypoint and layers apply only to a container image: name one with \
         --image"
    } else if spec.uv && spec.requirements.is_some() {
        "give --requirements or --uv, not both"
    } else if spec.drill.is_some() && spec.image.is_some() {
        "a drilling kernel cannot run in an image: give --drill or --image, not both"
    } else if of_program && !spec.runs_program() {
        "packages, secrets and internet access require a program: put it after --"
    } else if spec.network.is_some() && !(spec.gang && spec.runs_program()) {
        "only a gang that runs a program has a network: add --gang"
    } else if spec.interaction.is_some() && !spec.runs_program() {
        "an interactive task requires a program or an image: put the program after --"
    } else if spec
        .workdir
        .as_ref()
        .is_some_and(|path| !path.starts_with('/') || path.contains('\0'))
    {
        "--workdir must be an absolute path in the image, e.g. /app"
    } else {
        return Ok(());
    };
    Err(Error::usage(reason))
}

/// Applies the checks that the ledger would apply if it could see the program, and reports failures
/// as the same refusal.
fn check_program(name: &str, program: &v1::Program, inputs: &[UploadEntry]) -> Result<()> {
    let refused = |reason: &dyn fmt::Display| {
        Error::refused(format!("{name}: refused (bad_array): {reason}")).named("bad_array")
    };
    Program::try_from(program.clone())
        .map_err(|reason| refused(&reason))?
        .validate()
        .map_err(|reason| refused(&reason))?;
    let checkpoint = Some(&program.checkpoint).filter(|folder| !folder.is_empty());
    if let Some(path) =
        inputs.iter().map(|file| &file.path).chain(checkpoint).find(|path| !is_contained_path(path))
    {
        return Err(refused(&ArrayError::Path { path: path.clone() }));
    }
    let mut paths = BTreeSet::new();
    let duplicate = inputs.iter().map(|file| file.path.as_str()).find(|path| !paths.insert(*path));
    match duplicate.or_else(|| {
        inputs.iter().flat_map(|file| parent_dirs(&file.path)).find(|folder| paths.contains(folder))
    }) {
        Some(path) => Err(refused(&ArrayError::Twice { path: path.to_owned() })
            .with_hint(": give one input another name, as in --input NAME=PATH")),
        None => Ok(()),
    }
}

/// Returns all `upper` files, plus the `lower` files whose paths do not conflict with them.
fn overlay(mut upper: Vec<UploadEntry>, mut lower: Vec<UploadEntry>) -> Vec<UploadEntry> {
    let (empty, files): (Vec<&UploadEntry>, Vec<&UploadEntry>) =
        upper.iter().partition(|file| file.source == Source::Folder);
    let files: BTreeSet<&str> = files.into_iter().map(|file| file.path.as_str()).collect();
    let parents = upper.iter().flat_map(|file| parent_dirs(&file.path));
    let folders: BTreeSet<&str> =
        parents.chain(empty.into_iter().map(|folder| folder.path.as_str())).collect();
    lower.retain(|UploadEntry { path, .. }| {
        !folders.contains(path.as_str())
            && !parent_dirs(path).chain([path.as_str()]).any(|path| files.contains(path))
    });
    upper.append(&mut lower);
    upper
}

/// Reads the values of a job's secrets from the environment and encodes them. Errors avoid echoing
/// the argument, because the user may have passed a secret value by mistake.
fn secrets(spec: &ArraySpec) -> Result<Vec<u8>> {
    let names: BTreeSet<&String> = spec.secrets.iter().collect();
    let mut env = Vec::new();
    for name in names {
        if name.contains('=') {
            return Err(Error::usage(
                "--secret takes a name, not NAME=VALUE, because a command line is visible to \
                 other users and in the shell's history. Set the environment variable NAME, then \
                 use --secret NAME",
            ));
        }
        let value =
            std::env::var(name).ok().filter(|value| !value.is_empty()).ok_or_else(|| {
                // Echo only what looks like a variable name: access tokens contain lower-case
                // letters, and names rarely do.
                let is_name =
                    name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
                        && name.len() < 20;
                let which =
                    if is_name { format!("the secret {name}") } else { "a secret".to_owned() };
                Error::usage(format!(
                    "{which} has no value in your environment: --secret NAME reads the exported \
                     variable NAME"
                ))
            })?;
        if spec.env.contains_key(name) {
            return Err(Error::usage(format!(
                "{name} is given both as a secret and with --env: use only one of them"
            )));
        }
        env.push(v1::Variable { name: name.clone(), value });
    }
    if env.is_empty() {
        return Ok(Vec::new());
    }
    let (count, bytes) =
        (env.len(), v1::Secrets { salt: transfer::random()?.to_vec(), env }.encode_to_vec());
    if count > PARTS_MAX || bytes.len() as u64 > SECRETS_BYTES_MAX {
        let max_mib = SECRETS_BYTES_MAX >> 20;
        return Err(Error::usage(format!(
            "a job can have at most {PARTS_MAX} secrets, with a total size of {max_mib} MiB"
        )));
    }
    Ok(bytes)
}

/// Resolves a container image and decides how its layers reach the machines.
fn find_image(
    name: &str,
    spec: &ArraySpec,
    base: &Path,
    observer: &Arc<dyn Observer>,
) -> Result<(FoundImage, Layers)> {
    let wanted = spec.platform.as_deref().map(architecture).transpose()?;
    let observer = Arc::clone(observer);
    let pause = RetrySleep::new(move |delay, error| {
        observer.notice(Notice::RegistryRetry { delay, last_error: error.to_string() });
        std::thread::sleep(delay);
        true
    });
    let lookup = Lookup { pause, ..Lookup::default() };
    let found = FoundImage::find_with(name, base, wanted.unwrap_or(DEFAULT_ARCHITECTURE), &lookup);
    let mut found = found.map_err(|error| {
        Error::usage(format!("cannot use the container image: {error}")).named("bad_image")
    })?;
    if let Some(entrypoint) = &spec.entrypoint {
        // As in Docker: the default command was written for the image's own entrypoint.
        (found.defaults.entrypoint, found.defaults.cmd) = (entrypoint.words(), Vec::new());
    }
    let layers = spec.layers.unwrap_or(
        if found.public
            && found.repository.as_ref().is_some_and(|named| named.registry == DEFAULT_REGISTRY)
        {
            Layers::Pull
        } else {
            Layers::Copy
        },
    );
    let reason = if wanted.is_some_and(|wanted| wanted != found.architecture) {
        format!(
            "the image's architecture is {:?}, which does not match --platform",
            found.architecture
        )
    } else if layers == Layers::Pull && !found.anonymous {
        "machines can pull only images that need no registry login: leave out --layers pull to \
         upload the layers with the job"
            .to_owned()
    } else if spec.command.is_empty()
        && found.defaults.entrypoint.is_empty()
        && found.defaults.cmd.is_empty()
    {
        let what = if spec.entrypoint.is_some() { "an empty --entrypoint" } else { "the image" };
        format!("{what} names no program: put one after --")
    } else {
        return Ok((found, layers));
    };
    Err(Error::usage(reason))
}

/// Parses a platform such as `linux/arm64` or `arm64` into an architecture.
fn architecture(platform: &str) -> Result<&'static str> {
    match platform.strip_prefix("linux/").unwrap_or(platform) {
        "amd64" | "x86_64" => Ok("amd64"),
        "arm64" | "arm64/v8" | "aarch64" => Ok("arm64"),
        _ => Err(Error::usage(format!(
            "--platform {platform}: only linux/amd64 and linux/arm64 are supported"
        ))),
    }
}

fn image_to_wire(spec: &ArraySpec, found: &FoundImage, layers: Layers) -> v1::Image {
    let matrixai_images::ImageDefaults { entrypoint, cmd, env, user, working_dir } =
        found.defaults.clone();
    let pulled = found.repository.clone().filter(|_| layers == Layers::Pull);
    let (registry, repository) = pulled.map(|from| (from.registry, from.name)).unwrap_or_default();
    let layers = found.layers.iter().map(|layer| v1::ImageLayer {
        diff_id: layer.diff_id.to_vec(),
        digest: layer.digest.map(Vec::from).unwrap_or_default(),
        bytes: layer.bytes,
        parts: Vec::new(),
    });
    v1::Image {
        name: spec.image.clone().unwrap_or_default(),
        digest: found.digest.to_vec(),
        entrypoint,
        cmd,
        env,
        user,
        working_dir: spec.workdir.clone().unwrap_or(working_dir),
        layers: layers.collect(),
        registry,
        repository,
    }
}
