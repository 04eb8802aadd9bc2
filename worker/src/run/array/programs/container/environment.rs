//! Python environments. Each is built once per account on this machine, in a container like the
//! job's but with internet access and without the job's variables and secrets, and is read-only
//! afterwards.
//!
//! An environment is named by the hash of its image and its resolved package versions. A job's
//! requirements are a symlink to that name, so two requirement lists that resolve to the same
//! packages share one environment. If a package is installed from the job's files, the hash also
//! covers those files.

use super::plan::ContainerPlan;
use crate::{
    artifacts::blocking,
    launcher::{
        self,
        wire::{JobSetup, LaunchRequest},
    },
    run::{
        array::programs::{
            dirs::OwnedDir,
            inputs::Inputs,
            outcome::succeeded,
            outputs::FinishedTask,
            prepare_error::PrepareError,
            slot::{Launcher, LauncherResponse},
        },
        failure::Failure,
        job::Job,
    },
};
use matrixai_container::{Bind, RESERVED_DIR, architecture, remove};
use matrixai_proto::v1::{Image, PythonEnvironment};
use matrixai_protocol::{Hash, sha256};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

/// The script that builds an environment. It is written in Python, since an image may have no
/// shell.
const BUILDER: &str = include_str!("environment.py");
/// The file in which the builder lists the resolved versions, and its maximum size.
const RESOLVED: &str = "resolved.txt";
const RESOLVED_BYTES_MAX: u64 = 1 << 20;
const BUILD_S_MAX: u32 = 3_000;
/// The maximum number of environments per account. The least recently used ones are removed.
const ENVIRONMENTS_MAX: usize = 8;
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Adds the requested Python environment to a plan, building it first if necessary.
pub(super) async fn provide(
    job: &Job,
    mut plan: ContainerPlan,
    image: Option<&Image>,
    requested: &PythonEnvironment,
) -> Result<ContainerPlan, PrepareError> {
    let (dir, inside) = (plan.tenant_dir()?.join("environments"), format!("{RESERVED_DIR}/python"));
    let base = base(image);
    let key = sha256(&[
        &base,
        &requested.wanted,
        requested.requirements.as_bytes(),
        plan.working_dir.as_bytes(),
    ]);
    let files = plan.files.as_ref().map(|files| files.digest).unwrap_or_default();
    let links =
        [key, sha256(&[&key, &files])].map(|key| dir.join(format!("wanted-{}", hex::encode(key))));
    let build_lock = job.env.work_area.programs.environments.get(links[0].clone());
    let _guard = build_lock.lock().await;
    if !links.iter().any(|link| link.is_dir()) {
        if image.is_none()
            && !std::env::split_paths(SYSTEM_PATH).any(|dir| dir.join("python3").exists())
        {
            let reason =
                "this machine has no python3: name an --image that has it, such as python:3.12";
            return Err(Failure::CannotStart(reason.to_owned()).into());
        }
        let built = OwnedDir(dir.join(format!("new-{}", hex::encode(key))));
        let (mut builder, build_dir, target) = (plan.clone(), built.0.clone(), inside.clone());
        let prepare = move || {
            // Remove the build directory that a killed worker may have left behind.
            remove(&build_dir).ok();
            let complaint = format!(
                "the environment has more than {} MiB",
                builder.resources.settings.cache_bytes_max >> 20
            );
            builder.share(&build_dir, &target, complaint).map(|()| builder)
        };
        let mut builder = blocking(prepare).await?;
        if image.is_none() {
            // Packages that happen to be installed on the host must not affect the environment.
            builder.set("MATRIXAI_SYSTEM", "1");
        }
        let builder = ContainerPlan {
            networking: builder.internet(),
            start_dir: builder.working_dir.clone(),
            memory_bytes: 0,
            checkpoint: String::new(),
            disk_bytes: builder.resources.settings.disk_bytes_max,
            ..builder
        };
        build(job, builder, [&inside, &requested.requirements]).await?;
        let links = links.clone();
        blocking(move || store(&built.0, [base, files], &links)).await?;
    }
    let source = fs::canonicalize(&links[0]).or_else(|_| fs::canonicalize(&links[1]))?;
    File::open(&source)?.set_modified(SystemTime::now())?;
    plan.binds.push(Bind { shifted: true, ..Bind::read_only(source, &inside) });
    let path = format!("{inside}/venv/bin:{}", plan.variable("PATH").unwrap_or(SYSTEM_PATH));
    plan.set("PATH", &path);
    plan.set("VIRTUAL_ENV", &format!("{inside}/venv"));
    // Make `uv run` use the environment without syncing it.
    plan.set("UV_PROJECT_ENVIRONMENT", &format!("{inside}/venv"));
    plan.set("UV_NO_SYNC", "1");
    Ok(plan)
}

/// Returns the hash of an environment's base: its image, or else this machine's Python.
fn base(image: Option<&Image>) -> Hash {
    let Some(image) = image else {
        let python = fs::canonicalize("/usr/bin/python3").unwrap_or_default();
        return sha256(&[architecture().as_bytes(), python.as_os_str().as_encoded_bytes()]);
    };
    let layers = image.layers.iter().map(|layer| layer.diff_id.as_slice());
    sha256(
        &layers
            .chain(image.env.iter().chain([&image.user]).map(String::as_bytes))
            .collect::<Vec<_>>(),
    )
}

async fn build(job: &Job, plan: ContainerPlan, arguments: [&str; 2]) -> Result<(), PrepareError> {
    let work_area = &job.env.work_area;
    tracing::info!("building a Python environment");
    let plan = Arc::new(plan);
    let mut launcher = Launcher::start_in_container(work_area, Arc::clone(&plan), &[])
        .await
        .map_err(|error| plan.failure(&error))?;
    let argv = ["python3", "-c", BUILDER].into_iter().chain(arguments).map(str::to_owned).collect();
    launcher.set_up(JobSetup { argv, time_limit_s: BUILD_S_MAX, ..JobSetup::default() });
    launcher
        .dispatch(LaunchRequest::default(), work_area, &Inputs::default(), None)
        .await
        .map_err(|error| plan.failure(&error))?;
    let reason = match launcher.next_response().await {
        LauncherResponse::Done(_, record) if succeeded(&record) => return Ok(()),
        LauncherResponse::Done(_, record) if record.end == launcher::TIMED_OUT => {
            format!("the build took more than {BUILD_S_MAX} s")
        }
        LauncherResponse::Done(_, record)
            if record.stderr.starts_with(b"python3: No such file") =>
        {
            "there is no python3: specify an --image that has it, such as python:3.12".to_owned()
        }
        LauncherResponse::Done(request, record) => {
            let record =
                FinishedTask::collect(work_area, launcher.home(), (&[], false), &request, *record)
                    .await
                    .into_failure_record();
            String::from_utf8_lossy(&record.stderr).trim_end().to_owned()
        }
        LauncherResponse::Exited(_, error) if !launcher.was_ready() => {
            return Err(plan.failure(&error).into());
        }
        LauncherResponse::Exited(_, error) => error.to_string(),
        LauncherResponse::Idle | LauncherResponse::HandedBack(_) | LauncherResponse::Spent(_) => {
            "the build container exited unexpectedly".to_owned()
        }
    };
    Err(PrepareError::Tasks(format!("the Python environment cannot be built:\n{reason}")))
}

/// Moves a built environment to its content-derived name unless that exists, and evicts old ones.
/// `links` are the lookup symlinks for an environment that is independent of the job's files, and
/// for one that depends on them. This call blocks.
fn store(built: &Path, [base, files]: [Hash; 2], links: &[PathBuf; 2]) -> io::Result<()> {
    let (mut resolved, list) = (Vec::new(), launcher::open(&built.join(RESOLVED))?);
    (&list).take(RESOLVED_BYTES_MAX).read_to_end(&mut resolved)?;
    // Detect packages copied from local files (PEP 610). Editable installs stay in the working
    // directory.
    let is_copied = |line: &str| {
        line.contains("\"file://") && !line.replace(' ', "").contains("\"editable\":true")
    };
    let (link, files) = if String::from_utf8_lossy(&resolved).lines().any(is_copied) {
        (&links[1], &files[..])
    } else {
        (&links[0], &[][..])
    };
    let name = hex::encode(sha256(&[&base, files, &resolved]));
    let path = built.with_file_name(&name);
    if !path.exists() {
        // Sync first, so that the name never refers to an incomplete environment after a crash.
        rustix::fs::syncfs(list)?;
        fs::rename(built, &path)?;
    }
    File::open(&path)?.set_modified(SystemTime::now())?;
    fs::remove_file(link).ok();
    symlink(name, link)?;
    let all = fs::read_dir(link.parent().unwrap_or(link))?.flatten();
    let named = all.filter(|entry| hex::decode(entry.file_name().as_encoded_bytes()).is_ok());
    let mut used: Vec<(SystemTime, PathBuf)> = named
        .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
        .collect();
    used.sort_unstable();
    used.iter().rev().skip(ENVIRONMENTS_MAX).try_for_each(|(_, old)| remove(old))
}
