//! Moves the parts of a job that must stay off the ledger (command line, environment, files, image
//! and secrets) into a bundle.

use super::{
    ArrayFile, environment,
    folder::{self, parent_dirs},
};
use crate::output;
use matrixai_client::{
    Error, Result, text,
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
use serde::Deserialize;
use std::{collections::BTreeSet, fmt, mem::take, path::Path, sync::Arc};

/// The registry that workers pull from unless their owners list others.
const DEFAULT_REGISTRY: &str = "docker.io";
/// The placeholder that the ledger stores in place of a bundle's real checkpoint directory.
const CHECKPOINT: &str = "checkpoint";
/// The default image architecture: that of most rentable machines, regardless of the local one.
const DEFAULT_ARCHITECTURE: &str = "amd64";

/// How an image's layers reach machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layers {
    Pull,
    Copy,
}

/// An entrypoint override: a program, or in a job file also a program with leading arguments. An
/// empty value removes the image's entrypoint.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "a program, or a list of a program and its arguments")]
pub(crate) enum Entrypoint {
    Program(String),
    Words(Vec<String>),
}

impl Entrypoint {
    fn words(&self) -> Vec<String> {
        let words = match self {
            Self::Program(program) => std::slice::from_ref(program),
            Self::Words(words) => words.as_slice(),
        };
        if words == [""] { Vec::new() } else { words.to_vec() }
    }
}

/// A bundle that has not been uploaded yet.
#[derive(Clone)]
pub(crate) struct PendingBundle {
    /// The bundle, still without its files, its secrets and the parts of its image layers.
    pub(crate) bundle: v1::Bundle,
    pub(crate) files: Vec<UploadEntry>,
    /// The image, if its layers are uploaded with the job.
    pub(crate) copied: Option<Arc<FoundImage>>,
    /// The encoded secrets; empty if there are none.
    pub(crate) secrets: Vec<u8>,
    /// Whether the files include the project directory.
    pub(crate) has_folder: bool,
    /// Whether the job's task receives this process's standard input.
    pub(crate) takes_stdin: bool,
}

impl PendingBundle {
    /// Returns an upper bound on the number of bytes to upload.
    pub(crate) fn bytes(&self) -> u64 {
        let layers = self.copied.iter().flat_map(|image| &image.layers).map(|layer| layer.bytes);
        self.files.iter().map(|file| file.bytes).chain(layers).fold(0, u64::saturating_add)
    }
}

impl fmt::Debug for PendingBundle {
    /// Omits the secrets and the environment.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingBundle").field("files", &self.files.len()).finish_non_exhaustive()
    }
}

/// Moves the fields that must stay off the ledger from `program` into a bundle. A public job that
/// needs no bundle keeps them, and its inputs become plain artifacts, so that it also runs on older
/// clusters and workers.
pub(super) fn split_off_bundle(
    file: &ArrayFile,
    base: &Path,
    tasks: u64,
    program: &mut v1::Program,
    artifacts: &mut Vec<Vec<u8>>,
) -> Result<(Option<v1::Custody>, Option<PendingBundle>)> {
    check_options(file)?;
    let inputs =
        file.inputs.iter().map(|path| folder::input(path, base)).collect::<Result<Vec<_>>>()?;
    let mut files: Vec<UploadEntry> = inputs.into_iter().flatten().collect();
    let in_container = file.image.is_some() || file.has_environment() || file.internet;
    let plain = file.inputs.iter().all(|path| !base.join(path).is_dir())
        && files.iter().all(|file| file.bytes <= ARTIFACT_BYTES_MAX);
    let takes_stdin = file.offers_stdin && tasks == 1 && !file.open && file.runs_program();
    if file.public && plain && !in_container && !takes_stdin && file.secrets.is_empty() {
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
    check_program(&file.name, program, &files)?;
    let mut custody = v1::Custody {
        vault: transfer::random()?.to_vec(),
        public: file.public,
        ..Default::default()
    };
    let (argv, env, outputs) =
        (take(&mut program.argv), take(&mut program.env), take(&mut program.outputs));
    if !file.runs_program() {
        // Without a program, nothing would read a bundle.
        return Ok((Some(custody), None));
    }
    let (secrets, checkpoint) = (secrets(file)?, take(&mut program.checkpoint));
    if !checkpoint.is_empty() {
        CHECKPOINT.clone_into(&mut program.checkpoint);
    }
    Work::Bundle.kind().clone_into(&mut program.kind);

    let found = file.image.as_deref().map(|name| find_image(name, file, base)).transpose()?;
    let environment = match &file.requirements {
        Some(path) => Some(environment::of_requirements(path, base)?),
        None => file.uv.then(|| environment::of_project(base)).transpose()?,
    };
    let (environment, needed) = environment.unzip();
    let names_program = !argv.is_empty() || file.entrypoint.is_some();
    let has_folder = (found.is_some() || environment.is_some()) && names_program && !file.no_folder;
    if has_folder {
        let (project_files, omitted) = folder::project_files(
            base,
            found.as_ref().and_then(|(found, _)| found.file.as_deref()),
        )?;
        output::note(&format!(
            "uploading the project directory: {}",
            folder::summary(&project_files)
        ));
        omitted.note("not sent");
        files = overlay(files, project_files);
    }
    let files = overlay(needed.unwrap_or_default(), files);
    folder::check_count(files.len(), "pack some of them into an archive (`tar`)")?;

    // This is a placeholder: the bundle's hash is known only after its parts are uploaded, but
    // planning happens earlier.
    custody.bundle = vec![0; 32];
    custody.container = in_container;
    custody.internet = file.internet || environment.is_some();
    custody.arch = found.as_ref().map(|(found, _)| found.architecture.clone()).unwrap_or_default();
    let image = found.as_ref().map(|(found, layers)| image_to_wire(file, found, *layers));
    let container = in_container.then_some(v1::Container {
        image,
        environment,
        internet: file.internet,
        keeps_all: false,
    });
    let salt = transfer::random()?.to_vec();
    let bundle =
        v1::Bundle { salt, argv, env, outputs, checkpoint, container, ..v1::Bundle::default() };
    let copied =
        found.filter(|(_, layers)| *layers == Layers::Copy).map(|(found, _)| Arc::new(found));
    Ok((
        Some(custody),
        Some(PendingBundle { bundle, files, copied, secrets, has_folder, takes_stdin }),
    ))
}

/// Refuses options that contradict each other.
fn check_options(file: &ArrayFile) -> Result<()> {
    let of_image = file.platform.is_some()
        || file.workdir.is_some()
        || file.layers.is_some()
        || file.entrypoint.is_some();
    let of_program = file.has_environment() || file.internet || !file.secrets.is_empty();
    let reason = if of_image && file.image.is_none() {
        "platform, workdir, entrypoint and layers apply only to a container image: name one with \
         --image"
    } else if file.uv && file.requirements.is_some() {
        "give --requirements or --uv, not both"
    } else if file.drill.is_some() && file.image.is_some() {
        "a drilling kernel cannot run in an image: give --drill or --image, not both"
    } else if of_program && !file.runs_program() {
        "packages, secrets and internet access require a program: put it after --"
    } else if file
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
        Some(path) => Err(refused(&ArrayError::Twice { path: path.to_owned() })),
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
fn secrets(file: &ArrayFile) -> Result<Vec<u8>> {
    let names: BTreeSet<&String> = file.secrets.iter().collect();
    let mut env = Vec::new();
    for name in names {
        if name.contains('=') {
            return Err(Error::usage(
                "--secret takes a name, not NAME=VALUE, because a command line is visible to \
                 other users and in the shell's history. Run `export NAME=…`, then use --secret \
                 NAME",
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
        if file.env.contains_key(name) {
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

/// Resolves an image and decides how its layers reach the machines.
fn find_image(name: &str, file: &ArrayFile, base: &Path) -> Result<(FoundImage, Layers)> {
    let wanted = file.platform.as_deref().map(architecture).transpose()?;
    let pause = RetrySleep::new(|time, error| {
        output::note(&format!("Retrying the registry in {:.1} s ({error}).", time.as_secs_f64()));
        std::thread::sleep(time);
        true
    });
    let lookup = Lookup { pause, ..Lookup::default() };
    let found = FoundImage::find_with(name, base, wanted.unwrap_or(DEFAULT_ARCHITECTURE), &lookup);
    let mut found =
        found.map_err(|error| Error::usage(format!("the image: {error}")).named("bad_image"))?;
    if let Some(entrypoint) = &file.entrypoint {
        // As in Docker: the default command was written for the image's own entrypoint.
        (found.defaults.entrypoint, found.defaults.cmd) = (entrypoint.words(), Vec::new());
    }
    let layers = file.layers.unwrap_or(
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
    } else if file.command.is_empty()
        && found.defaults.entrypoint.is_empty()
        && found.defaults.cmd.is_empty()
    {
        let what = if file.entrypoint.is_some() { "an empty --entrypoint" } else { "the image" };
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

fn image_to_wire(file: &ArrayFile, found: &FoundImage, layers: Layers) -> v1::Image {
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
        name: file.image.clone().unwrap_or_default(),
        digest: found.digest.to_vec(),
        entrypoint,
        cmd,
        env,
        user,
        working_dir: file.workdir.clone().unwrap_or(working_dir),
        layers: layers.collect(),
        registry,
        repository,
    }
}
