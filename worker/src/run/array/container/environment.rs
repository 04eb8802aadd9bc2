//! Python environments: built once for an account on this machine, in a container like the job's but with the internet and without its
//! variables and secrets, and read-only from then on.
//!
//! Each is named by the hash of its image and its resolved versions. What a job wants is a link to that name, so two lists that come to the same
//! packages share one. One with a package from the job's folder is that of these very files.

use super::{
    super::{
        super::{Failure, Job},
        bundle::Setback,
        folder::TaskFolder,
        inputs::Inputs,
        outcome::succeeded,
        outputs::Finished,
        slot::{Answer, Launcher},
    },
    ContainerPlan,
};
use crate::{
    artifacts::blocking,
    launcher::{
        self,
        wire::{Order, Setup},
    },
};
use matrixai_container::{Bind, OWN, architecture, remove};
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

/// What builds one; in Python, since an image may have no shell.
const BUILDER: &str = include_str!("environment.py");
/// The file in which that lists the versions, and how long it may be.
const RESOLVED: &str = "resolved.txt";
const RESOLVED_BYTES_MAX: u64 = 1 << 20;
const BUILD_S_MAX: u32 = 3_000;
/// Environments that an account keeps: those that it used last.
const KEPT_MAX: usize = 8;
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The plan with the environment in it.
pub(super) async fn provide(
    job: &Job,
    mut plan: ContainerPlan,
    image: Option<&Image>,
    wanted: &PythonEnvironment,
) -> Result<ContainerPlan, Setback> {
    let (folder, inside) = (plan.tenants_folder()?.join("environments"), format!("{OWN}/python"));
    let base = base(image);
    let key = sha256(&[&base, &wanted.wanted, wanted.requirements.as_bytes(), plan.working_dir.as_bytes()]);
    let files = plan.files.as_ref().map(|files| files.digest).unwrap_or_default();
    let links = [key, sha256(&[&key, &files])].map(|key| folder.join(format!("wanted-{}", hex::encode(key))));
    let turn = job.env.workplace.environments.of(links[0].clone());
    let _turn = turn.lock().await;
    if !links.iter().any(|link| link.is_dir()) {
        if image.is_none() && !std::env::split_paths(SYSTEM_PATH).any(|folder| folder.join("python3").exists()) {
            let why = "this machine has no python3: name an --image that has it, such as python:3.12";
            return Err(Failure::CannotStart(why.to_owned()).into());
        }
        let built = TaskFolder(folder.join(format!("new-{}", hex::encode(key))));
        let (mut builder, place, target) = (plan.clone(), built.0.clone(), inside.clone());
        let prepare = move || {
            // What a worker left that was killed.
            remove(&place).ok();
            let complaint =
                format!("the environment has more than {} MiB", builder.equipment.settings.cache_bytes_max >> 20);
            builder.share(&place, &target, complaint).map(|()| builder)
        };
        let mut builder = blocking(prepare).await?;
        if image.is_none() {
            // What happens to be installed on a machine must not count.
            builder.set("MATRIXAI_SYSTEM", "1");
        }
        let builder = ContainerPlan {
            networking: builder.internet(),
            start_dir: builder.working_dir.clone(),
            memory_bytes: 0,
            checkpoint: String::new(),
            disk_bytes: builder.equipment.settings.disk_bytes_max,
            ..builder
        };
        build(job, builder, [&inside, &wanted.requirements]).await?;
        let links = links.clone();
        blocking(move || shelve(&built.0, [base, files], &links)).await?;
    }
    let source = fs::canonicalize(&links[0]).or_else(|_| fs::canonicalize(&links[1]))?;
    File::open(&source)?.set_modified(SystemTime::now())?;
    plan.binds.push(Bind { shifted: true, ..Bind::shown(source, &inside) });
    let path = format!("{inside}/venv/bin:{}", plan.variable("PATH").unwrap_or(SYSTEM_PATH));
    plan.set("PATH", &path);
    plan.set("VIRTUAL_ENV", &format!("{inside}/venv"));
    // `uv run` takes it as it is.
    plan.set("UV_PROJECT_ENVIRONMENT", &format!("{inside}/venv"));
    plan.set("UV_NO_SYNC", "1");
    Ok(plan)
}

/// The hash of what an environment stands on: its image, or else this machine's Python.
fn base(image: Option<&Image>) -> Hash {
    let Some(image) = image else {
        let python = fs::canonicalize("/usr/bin/python3").unwrap_or_default();
        return sha256(&[architecture().as_bytes(), python.as_os_str().as_encoded_bytes()]);
    };
    let layers = image.layers.iter().map(|layer| layer.diff_id.as_slice());
    sha256(&layers.chain(image.env.iter().chain([&image.user]).map(String::as_bytes)).collect::<Vec<_>>())
}

async fn build(job: &Job, plan: ContainerPlan, arguments: [&str; 2]) -> Result<(), Setback> {
    let workplace = &job.env.workplace;
    tracing::info!("building a Python environment");
    let plan = Arc::new(plan);
    let mut launcher =
        Launcher::contain(workplace, Arc::clone(&plan), &[]).await.map_err(|error| plan.failure(&error))?;
    let argv = ["python3", "-c", BUILDER].into_iter().chain(arguments).map(str::to_owned).collect();
    launcher.set_up(Setup { argv, time_limit_s: BUILD_S_MAX, ..Setup::default() });
    launcher.give(Order::default(), workplace, &Inputs::default(), None).await.map_err(|error| plan.failure(&error))?;
    let why = match launcher.answer().await {
        Answer::Done(_, record) if succeeded(&record) => return Ok(()),
        Answer::Done(_, record) if record.end == launcher::TIMED_OUT => format!("it took more than {BUILD_S_MAX} s"),
        Answer::Done(_, record) if record.stderr.starts_with(b"python3: No such file") => {
            "there is no python3: name an --image that has it, such as python:3.12".to_owned()
        }
        Answer::Done(order, record) => {
            let record = Finished::take(workplace, launcher.home(), (&[], false), &order, *record).await.last_words();
            String::from_utf8_lossy(&record.stderr).trim_end().to_owned()
        }
        Answer::Gone(_, error) if !launcher.was_ready() => return Err(plan.failure(&error).into()),
        Answer::Gone(_, error) => error.to_string(),
        Answer::Nothing | Answer::Behind(_) | Answer::Spent(_) => "its container has ended".to_owned(),
    };
    Err(Setback::Tasks(format!("the Python environment cannot be built:\n{why}")))
}

/// Gives what was built its name, unless one of that name is there, and makes room. `links`: whatever the job's files are, and for these. Blocks.
fn shelve(built: &Path, [base, files]: [Hash; 2], links: &[PathBuf; 2]) -> io::Result<()> {
    let (mut resolved, list) = (Vec::new(), launcher::open(&built.join(RESOLVED))?);
    (&list).take(RESOLVED_BYTES_MAX).read_to_end(&mut resolved)?;
    // PEP 610. What is installed as editable stays in the working folder.
    let is_copied = |line: &str| line.contains("\"file://") && !line.replace(' ', "").contains("\"editable\":true");
    let (link, files) = if String::from_utf8_lossy(&resolved).lines().any(is_copied) {
        (&links[1], &files[..])
    } else {
        (&links[0], &[][..])
    };
    let name = hex::encode(sha256(&[&base, files, &resolved]));
    let place = built.with_file_name(&name);
    if !place.exists() {
        // After a crash its name must not stand for half of it.
        rustix::fs::syncfs(list)?;
        fs::rename(built, &place)?;
    }
    File::open(&place)?.set_modified(SystemTime::now())?;
    fs::remove_file(link).ok();
    symlink(name, link)?;
    let all = fs::read_dir(link.parent().unwrap_or(link))?.flatten();
    let named = all.filter(|entry| hex::decode(entry.file_name().as_encoded_bytes()).is_ok());
    let mut used: Vec<(SystemTime, PathBuf)> =
        named.filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))).collect();
    used.sort_unstable();
    used.iter().rev().skip(KEPT_MAX).try_for_each(|(_, old)| remove(old))
}
