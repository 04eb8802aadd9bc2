//! What of a job the ledger does not get: its command line, environment, files, image and secrets become a bundle.

use super::{
    ArrayFile, environment,
    folder::{self, above},
};
use crate::{
    error::{CliError, Result},
    output, text,
    transfer::{
        self,
        packing::{Packed, Source},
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
const HUB: &str = "docker.io";
/// What the ledger calls the checkpoint folder of every bundle.
const CHECKPOINT: &str = "checkpoint";
/// Of most machines that can be rented, whatever this one is.
const ARCHITECTURE: &str = "amd64";

/// How an image's layers reach machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layers {
    Pull,
    Copy,
}

/// A program, or in a job file also a program with its first arguments. An empty one removes the image's.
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

/// A bundle of which nothing is stored yet.
#[derive(Clone)]
pub(crate) struct Unsent {
    /// Without its files, its secrets and the parts of its layers.
    pub(crate) bundle: v1::Bundle,
    pub(crate) files: Vec<Packed>,
    /// The image, where its layers go with the job.
    pub(crate) copied: Option<Arc<FoundImage>>,
    /// Encoded; empty for none.
    pub(crate) secrets: Vec<u8>,
    /// Whether the folder that it was started in is among its files.
    pub(crate) has_folder: bool,
    /// Whether its task is to get this program's standard input.
    pub(crate) takes_stdin: bool,
}

impl Unsent {
    /// What is uploaded at most.
    pub(crate) fn bytes(&self) -> u64 {
        let layers = self.copied.iter().flat_map(|image| &image.layers).map(|layer| layer.bytes);
        self.files.iter().map(|file| file.bytes).chain(layers).fold(0, u64::saturating_add)
    }
}

impl fmt::Debug for Unsent {
    /// Without the secrets and the environment.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unsent").field("files", &self.files.len()).finish_non_exhaustive()
    }
}

/// Takes out of a program what is not for the ledger. A public one that needs no bundle keeps all, and its inputs become artifacts:
/// so it runs on clusters and machines of earlier versions.
pub(super) fn divide(
    file: &ArrayFile,
    base: &Path,
    tasks: u64,
    program: &mut v1::Program,
    artifacts: &mut Vec<Vec<u8>>,
) -> Result<(Option<v1::Custody>, Option<Unsent>)> {
    check_wishes(file)?;
    let inputs = file.inputs.iter().map(|path| folder::input(path, base)).collect::<Result<Vec<_>>>()?;
    let mut files: Vec<Packed> = inputs.into_iter().flatten().collect();
    let contained = file.image.is_some() || file.has_environment() || file.internet;
    let plain = file.inputs.iter().all(|path| !base.join(path).is_dir())
        && files.iter().all(|file| file.bytes <= ARTIFACT_BYTES_MAX);
    let takes_stdin = file.offers_stdin && tasks == 1 && !file.open && file.runs_program();
    if file.public && plain && !contained && !takes_stdin && file.secrets.is_empty() {
        for Packed { path, source, executable, .. } in files {
            let bytes = match source {
                Source::Named(path) | Source::Found(path) => text::bytes(&path)?,
                Source::Read(bytes) => Arc::unwrap_or_clone(bytes),
                // Only folders have these, and a job with a folder has a bundle.
                Source::Folder | Source::Link(_) => continue,
            };
            program.inputs.push(v1::InputFile { path, sha256: sha256(&[&bytes]).to_vec(), executable });
            artifacts.push(bytes);
        }
        return Ok((None, None));
    }
    check_program(&file.name, program, &files)?;
    let mut custody = v1::Custody { vault: transfer::random()?.to_vec(), public: file.public, ..Default::default() };
    let (argv, env, outputs) = (take(&mut program.argv), take(&mut program.env), take(&mut program.outputs));
    if !file.runs_program() {
        // Nothing would read them there.
        return Ok((Some(custody), None));
    }
    let (secrets, checkpoint) = (secrets(file)?, take(&mut program.checkpoint));
    if !checkpoint.is_empty() {
        CHECKPOINT.clone_into(&mut program.checkpoint);
    }
    Work::Bundle.kind().clone_into(&mut program.kind);

    let found = file.image.as_deref().map(|name| find(name, file, base)).transpose()?;
    let environment = match &file.requirements {
        Some(path) => Some(environment::of_requirements(path, base)?),
        None => file.uv.then(|| environment::of_project(base)).transpose()?,
    };
    let (environment, needed) = environment.unzip();
    let names_program = !argv.is_empty() || file.entrypoint.is_some();
    let has_folder = (found.is_some() || environment.is_some()) && names_program && !file.no_folder;
    if has_folder {
        let (along, omitted) = folder::along(base, found.as_ref().and_then(|(found, _)| found.file.as_deref()))?;
        output::note(&format!("the folder goes along: {}", folder::summary(&along)));
        omitted.note("not sent");
        files = over(files, along);
    }
    let files = over(needed.unwrap_or_default(), files);
    folder::check_count(files.len(), "pack some of them (`tar`)")?;

    // Its hash is known when its parts are stored. Plans are made before.
    custody.bundle = vec![0; 32];
    custody.container = contained;
    custody.internet = file.internet || environment.is_some();
    custody.arch = found.as_ref().map(|(found, _)| found.architecture.clone()).unwrap_or_default();
    let image = found.as_ref().map(|(found, layers)| described(file, found, *layers));
    let container =
        contained.then_some(v1::Container { image, environment, internet: file.internet, keeps_all: false });
    let salt = transfer::random()?.to_vec();
    let bundle = v1::Bundle { salt, argv, env, outputs, checkpoint, container, ..v1::Bundle::default() };
    let copied = found.filter(|(_, layers)| *layers == Layers::Copy).map(|(found, _)| Arc::new(found));
    Ok((Some(custody), Some(Unsent { bundle, files, copied, secrets, has_folder, takes_stdin })))
}

/// Refuses options that contradict each other.
fn check_wishes(file: &ArrayFile) -> Result<()> {
    let of_image =
        file.platform.is_some() || file.workdir.is_some() || file.layers.is_some() || file.entrypoint.is_some();
    let of_program = file.has_environment() || file.internet || !file.secrets.is_empty();
    let why = if of_image && file.image.is_none() {
        "platform, workdir, entrypoint and layers are an image's: name one with --image"
    } else if file.uv && file.requirements.is_some() {
        "give --requirements or --uv, not both"
    } else if file.drill.is_some() && file.image.is_some() {
        "a kernel of drilling runs in no image"
    } else if of_program && !file.runs_program() {
        "packages, secrets and the internet are for a program: write it behind --"
    } else if file.workdir.as_ref().is_some_and(|path| !path.starts_with('/') || path.contains('\0')) {
        "--workdir is a path from the image's root, e.g. /app"
    } else {
        return Ok(());
    };
    Err(CliError::usage(why))
}

/// What the ledger checks of a program that it sees, and refuses in the same way.
fn check_program(name: &str, program: &v1::Program, inputs: &[Packed]) -> Result<()> {
    let refused =
        |why: &dyn fmt::Display| CliError::refused(format!("{name}: refused (bad_array): {why}")).named("bad_array");
    Program::try_from(program.clone()).map_err(|why| refused(&why))?.validate().map_err(|why| refused(&why))?;
    let checkpoint = Some(&program.checkpoint).filter(|folder| !folder.is_empty());
    if let Some(path) = inputs.iter().map(|file| &file.path).chain(checkpoint).find(|path| !is_contained_path(path)) {
        return Err(refused(&ArrayError::Path { path: path.clone() }));
    }
    let mut paths = BTreeSet::new();
    let twice = inputs.iter().map(|file| file.path.as_str()).find(|path| !paths.insert(*path));
    match twice.or_else(|| inputs.iter().flat_map(|file| above(&file.path)).find(|folder| paths.contains(folder))) {
        Some(path) => Err(refused(&ArrayError::Twice { path: path.to_owned() })),
        None => Ok(()),
    }
}

/// Some files, and of others those that are not in their way.
fn over(mut upper: Vec<Packed>, mut lower: Vec<Packed>) -> Vec<Packed> {
    let (empty, files): (Vec<&Packed>, Vec<&Packed>) = upper.iter().partition(|file| file.source == Source::Folder);
    let files: BTreeSet<&str> = files.into_iter().map(|file| file.path.as_str()).collect();
    let parents = upper.iter().flat_map(|file| above(&file.path));
    let folders: BTreeSet<&str> = parents.chain(empty.into_iter().map(|folder| folder.path.as_str())).collect();
    lower.retain(|Packed { path, .. }| {
        !folders.contains(path.as_str()) && !above(path).chain([path.as_str()]).any(|path| files.contains(path))
    });
    upper.append(&mut lower);
    upper
}

/// The values of a job's secrets, from this program's environment. No message repeats what was written: it may be a value.
fn secrets(file: &ArrayFile) -> Result<Vec<u8>> {
    let names: BTreeSet<&String> = file.secrets.iter().collect();
    let mut env = Vec::new();
    for name in names {
        if name.contains('=') {
            return Err(CliError::usage(
                "--secret takes a name, not NAME=VALUE: other users and the shell's history see a command line. `export NAME=…`, \
                 then --secret NAME",
            ));
        }
        let value = std::env::var(name).ok().filter(|value| !value.is_empty()).ok_or_else(|| {
            // Tokens have small letters, and names hardly ever.
            let is_name = name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_')) && name.len() < 20;
            let which = if is_name { format!("the secret {name}") } else { "a secret".to_owned() };
            CliError::usage(format!("{which} has no value here: --secret NAME takes that of an exported variable"))
        })?;
        if file.env.contains_key(name) {
            return Err(CliError::usage(format!("{name} is a secret, and is set with --env too: give it once")));
        }
        env.push(v1::Variable { name: name.clone(), value });
    }
    if env.is_empty() {
        return Ok(Vec::new());
    }
    let (count, bytes) = (env.len(), v1::Secrets { salt: transfer::random()?.to_vec(), env }.encode_to_vec());
    if count > PARTS_MAX || bytes.len() as u64 > SECRETS_BYTES_MAX {
        let most = SECRETS_BYTES_MAX >> 20;
        return Err(CliError::usage(format!("a job has at most {PARTS_MAX} secrets, of {most} MiB together")));
    }
    Ok(bytes)
}

/// An image, and how its layers reach machines.
fn find(name: &str, file: &ArrayFile, base: &Path) -> Result<(FoundImage, Layers)> {
    let wanted = file.platform.as_deref().map(architecture).transpose()?;
    let pause = RetrySleep::new(|time, error| {
        output::note(&format!("The registry is asked again in {:.1} s ({error}).", time.as_secs_f64()));
        std::thread::sleep(time);
        true
    });
    let lookup = Lookup { pause, ..Lookup::default() };
    let found = FoundImage::find_with(name, base, wanted.unwrap_or(ARCHITECTURE), &lookup);
    let mut found = found.map_err(|error| CliError::usage(format!("the image: {error}")).named("bad_image"))?;
    if let Some(entrypoint) = &file.entrypoint {
        // As in Docker: the default command was written for the image's own entrypoint.
        (found.defaults.entrypoint, found.defaults.cmd) = (entrypoint.words(), Vec::new());
    }
    let layers = file.layers.unwrap_or(
        if found.public && found.repository.as_ref().is_some_and(|named| named.registry == HUB) {
            Layers::Pull
        } else {
            Layers::Copy
        },
    );
    let why = if wanted.is_some_and(|wanted| wanted != found.architecture) {
        format!("the image is for {:?}, not for what --platform says", found.architecture)
    } else if layers == Layers::Pull && !found.anonymous {
        "machines pull only what a registry gives to anybody: leave out --layers pull, and the layers go with the job"
            .to_owned()
    } else if file.command.is_empty() && found.defaults.entrypoint.is_empty() && found.defaults.cmd.is_empty() {
        let what = if file.entrypoint.is_some() { "an empty --entrypoint" } else { "the image" };
        format!("{what} names no program: write one behind --")
    } else {
        return Ok((found, layers));
    };
    Err(CliError::usage(why))
}

/// `linux/arm64`, or `arm64`.
fn architecture(platform: &str) -> Result<&'static str> {
    match platform.strip_prefix("linux/").unwrap_or(platform) {
        "amd64" | "x86_64" => Ok("amd64"),
        "arm64" | "arm64/v8" | "aarch64" => Ok("arm64"),
        _ => Err(CliError::usage(format!("--platform {platform}: machines are linux/amd64 or linux/arm64"))),
    }
}

fn described(file: &ArrayFile, found: &FoundImage, layers: Layers) -> v1::Image {
    let matrixai_images::ImageDefaults { entrypoint, cmd, env, user, working_dir } = found.defaults.clone();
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
