//! Scenario syntax for array jobs and machines' reports on them.

use super::{Args, World, named_hash, verification};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    arrays::{ArrayLease, LeaseState},
    ids::JobId,
};
use std::collections::BTreeMap;

/// Builds a command about array jobs, or returns `None` if `name` is not one.
pub(super) fn command(world: &World, signer: &str, name: &str, args: &Args<'_>) -> Option<Kind> {
    Some(match name {
        // `input=/etc/passwd` adds an input file with that path, and `nothing=1` gives tasks that
        // do nothing.
        "array" => Kind::SubmitArray(Box::new(v1::SubmitArray {
            name: if args.get("escape").is_some() { "\x1b" } else { "a" }
                .repeat(args.number("name_bytes", 3) as usize),
            tasks: args.number("tasks", 10),
            program: Some(v1::Program {
                indices: args
                    .get("indices")
                    .map(|name| named_hash(name).to_vec())
                    .unwrap_or_default(),
                kind: (args.get("model").or(args.get("bundle").map(|_| "bundle")))
                    .unwrap_or_default()
                    .to_owned(),
                argv: if args.get("nothing").or(args.get("drill")).or(args.get("bundle")).is_some()
                {
                    Vec::new()
                } else {
                    vec!["true".to_owned()]
                },
                // A scenario gives the tasks' benchmark kernel and its parameters as in
                // `drill=igemm:4,4,4,1`.
                drill: args.get("drill").map(|drill| {
                    let (kernel, params) = drill.split_once(':').unwrap();
                    let params = params.split(',').map(|one| one.parse().unwrap()).collect();
                    v1::DrillRange { kernel: kernel.to_owned(), params }
                }),
                inputs: args
                    .get("input")
                    .map(|path| v1::InputFile {
                        path: path.to_owned(),
                        sha256: vec![1; 32],
                        executable: false,
                    })
                    .into_iter()
                    .collect(),
                lines: args.get("lines").map(|name| named_hash(name).to_vec()).unwrap_or_default(),
                outputs: args.get("output").into_iter().map(str::to_owned).collect(),
                checkpoint: args.get("checkpoint").unwrap_or_default().to_owned(),
                ..v1::Program::default()
            }),
            gpus_e2: args.number("gpus_e2", 0) as u32,
            query: args.get("on").map_or_else(
                || args.get("query").unwrap_or_default().to_owned(),
                |names| owners_query(world, names),
            ),
            files_of: args
                .get("files_of")
                .into_iter()
                .map(|name| world.named(name).to_vec())
                .collect(),
            files_of_commands: Vec::new(),
            each_of: args.get("each_of").map(|name| world.named(name).to_vec()).unwrap_or_default(),
            each_of_command: args.get("each_of_command").map(|place| place.parse().unwrap()),
            rent: args.get("rent").map(|machines| v1::PlaceOrder {
                machines: machines.parse().unwrap(),
                least: args.number("least", 0) as u32,
                price_limit: "2000000000".to_owned(),
                total_limit: args.money("total", "20000000000"),
                duration_s: 7_200,
                expires_ms: world.now_ms + 3_600_000,
                query: "programs == \"renters\"".to_owned(),
                ..v1::PlaceOrder::default()
            }),
            cores: args.number("cores", 0) as u32,
            memory_bytes: args.number("ram", 0),
            time_limit_s: args.number("limit", 0) as u32,
            retries: args.number("retries", 0) as u32,
            stop_after_fails: args.number("fails", 0),
            priority: args.number("priority", 0) as u32,
            after: args
                .get("after")
                .into_iter()
                .flat_map(|all| all.split(','))
                .map(|name| world.named(name).to_vec())
                .collect(),
            after_commands: args
                .get("after_command")
                .into_iter()
                .map(|place| place.parse().unwrap())
                .collect(),
            after_ending: args.get("ending").unwrap_or_default().to_owned(),
            held: args.get("held").is_some(),
            no_copies: args.get("alone").is_some(),
            // The cron expression uses underscores for spaces, as in `every=0_3_*_*_*`.
            every: args.get("every").unwrap_or_default().replace('_', " "),
            open: args.get("open").is_some(),
            resources: resources(args),
            urgent: args.get("urgent").is_some(),
            grace_s: args.number("grace", 0) as u32,
            // There is no grace period by default, because most scenarios do not test it.
            no_notice: args.get("grace").is_none(),
            weight: args.number("weight", 0) as u32,
            others: variants(args),
            per_machine: args.number("per_machine", 0) as u32,
            max_running: args.number("max_running", 0) as u32,
            within_s: args.number("within", 0) as u32,
            crashes_max: args.number("crashes", 0) as u32,
            gang: args.get("gang").is_some(),
            network: args.get("network").unwrap_or_default().to_owned(),
            interactive: args.get("interactive").is_some(),
            pinned: args.get("pinned").is_some(),
            prefer: args.get("prefer").unwrap_or_default().to_owned(),
            again: args.get("again").map(|name| world.named(name).to_vec()).unwrap_or_default(),
            checkpoints_of: args
                .get("checkpoints_of")
                .map(|name| world.named(name).to_vec())
                .unwrap_or_default(),
            // `places=3,5` gives the tasks' positions in the job from which checkpoints are taken.
            checkpoint_tasks: args
                .get("places")
                .into_iter()
                .flat_map(|all| all.split(','))
                .map(|place| place.parse().unwrap())
                .collect(),
            custody: custody(args),
            verifier_query: verifier_query(world, args),
            listings: super::catalog::used(world, args),
            verification: verification::terms(args),
            reruns: super::reruns::terms(args),
            volumes: super::storage::mounts(world, args),
            trust: super::storage::trust(world, args),
            // The offline allowance is 0 by default, because most scenarios do not test outages.
            // `away=default` omits the field.
            away_s: (args.get("away") != Some("default")).then(|| args.number("away", 0) as u32),
        })),
        "share" | "unshare" => Kind::ShareJob(v1::ShareJob {
            job: world.named(args.required("job")).to_vec(),
            account: world.account(args.required("with")).0.to_vec(),
            ends: name == "unshare",
        }),
        "append" => Kind::AppendTasks(v1::AppendTasks {
            job: world.named(args.required("job")).to_vec(),
            tasks: args.number("tasks", 0) as u32,
            lines: args.get("lines").map(|name| named_hash(name).to_vec()).unwrap_or_default(),
            last: args.get("last").is_some(),
        }),
        "hold_job" | "release_job" => Kind::HoldJob(v1::HoldJob {
            job: world.named(args.required("job")).to_vec(),
            held: name == "hold_job",
        }),
        "lend" => Kind::LendMachines(v1::LendMachines {
            to_all: args.required("to") == "all",
            to: args
                .get("to")
                .filter(|to| *to != "all")
                .map_or_else(Vec::new, |to| world.account(to).0.into()),
            weight: args.number("weight", 1) as u32,
            cores_max: args.number("cores", 0) as u32,
            hours_max: args.number("hours", 0) as u32,
        }),
        "borrow" | "hand_back" => Kind::BorrowMachines(v1::BorrowMachines {
            of: world.account(args.required("of")).0.to_vec(),
            ends: name != "borrow",
        }),
        "blocks" => {
            let job = world.named(args.required("job"));
            let (attempt, lease) = lease(world, signer, &job);
            let first = args.number("first", lease.first.into()) as u32;
            let count = args.number("count", lease.end.saturating_sub(first).into()) as u32;
            let root = verification::root(world, (JobId(job), signer), (first, count), args);
            Kind::BlocksDone(v1::BlocksDone {
                cpu_us: args.number("cpu_us", 0),
                tokens: args.number("tokens", 0),
                fuel: super::reruns::fuel(first, count, args),
                job: job.to_vec(),
                attempt: args.number("attempt", attempt.into()) as u32,
                first,
                count,
                failed: args.number("failed", 0),
                ran_us: 1_000,
                root: root.unwrap_or_else(|| named_hash("root")).to_vec(),
                records: args
                    .get("records")
                    .map(|name| named_hash(name).to_vec())
                    .unwrap_or_default(),
            })
        }
        // `part` reports that some tasks of a chunk are done.
        "part" => {
            let job = world.named(args.required("job"));
            let (attempt, lease) = lease(world, signer, &job);
            Kind::BlockPart(v1::BlockPart {
                job: job.to_vec(),
                attempt: args.number("attempt", attempt.into()) as u32,
                block: args.number("block", lease.first.into()) as u32,
                tasks: args.number("tasks", 1) as u32,
                failed: args.number("failed", 0) as u32,
                ran_us: 1_000,
                root: named_hash("root").to_vec(),
                records: named_hash(args.get("records").unwrap_or("records")).to_vec(),
            })
        }
        "returned" => {
            let job = world.named(args.required("job"));
            let (attempt, lease) = lease(world, signer, &job);
            let attempt = args.number("attempt", attempt.into()) as u32;
            // The argument `end=first` returns all chunks of the lease to the scheduler.
            let all = args.get("end") == Some("first");
            let end = if all { lease.first } else { args.number("end", lease.end.into()) as u32 };
            // The argument `before=3` also returns chunk 3, which lies before the lease's new end.
            let before =
                args.get("before").map(|block| block.parse().unwrap()).into_iter().collect();
            Kind::BlocksReturned(v1::BlocksReturned { job: job.to_vec(), attempt, end, before })
        }
        // `set=a` names the checkpoint with a letter; without it, the task has only started to
        // write. `from=9 until=3` is the interval in which the files existed, in seconds before
        // now.
        "save" => {
            let job = world.named(args.required("job"));
            let (attempt, lease) = lease(world, signer, &job);
            let ms = |name: &str| world.now_ms - 1_000 * args.number(name, 0);
            Kind::SaveCheckpoint(v1::SaveCheckpoint {
                job: job.to_vec(),
                attempt: args.number("attempt", attempt.into()) as u32,
                task: args.number("task", lease.first.into()),
                manifest: args.get("set").map(|name| named_hash(name).to_vec()).unwrap_or_default(),
                bytes: args.number("bytes", 1_000),
                from_ms: ms("from"),
                until_ms: ms("until"),
            })
        }
        // `unable` reports that the machine cannot run its oldest lease.
        "unable" => {
            let job = world.named(args.required("job"));
            let reason = args.get("reason").unwrap_or("internal").to_owned();
            let attempt = lease(world, signer, &job).0;
            // With `reason=program block=3`, one task failed and only its chunk is returned.
            let (detail, block) =
                ("d".to_owned(), args.get("block").map(|block| block.parse().unwrap()));
            Kind::TaskFailed(v1::TaskFailed {
                job: job.to_vec(),
                attempt,
                reason,
                detail,
                block,
                false_delta: None,
            })
        }
        "capacity" => Kind::DeclareCapacity(v1::DeclareCapacity {
            cores: args.number("cores", 4) as u32,
            programs: args.get("programs").unwrap_or("renters").to_owned(),
            gpus: args.number("gpus", 0) as u32,
            rests: args.get("rests").is_some(),
            leaves: args.get("leaves").is_some(),
            undrilled: args.get("undrilled").is_some(),
            free_bytes: args.number("free", 0),
            said_ms: args.number("said", 0),
            resources: resources(args),
            host: args.get("host").unwrap_or_default().to_owned(),
            features: features(args),
        }),
        // `room` declares the capacity that the machine's tasks leave free.
        "room" => Kind::DeclareRoom(v1::DeclareRoom {
            cores: args.number("cores", 1) as u32,
            gpus: args.number("gpus", 0) as u32,
            memory_bytes: args.number("ram", 1 << 30),
            resources: resources(args),
        }),
        _ => return None,
    })
}

/// Returns the vault id that a name stands for in scenarios.
pub(super) fn vault(name: &str) -> Vec<u8> {
    named_hash(name)[..16].to_vec()
}

/// Parses `vault=v bundle=b`. An empty `bundle=` declares a bundle without a hash, and `arch=ESC`
/// inserts an escape character.
fn custody(args: &Args<'_>) -> Option<v1::Custody> {
    let bundle = args.get("bundle").filter(|name| !name.is_empty());
    Some(v1::Custody {
        vault: vault(args.get("vault")?),
        public: args.get("public").is_some(),
        bundle: bundle.map(|name| named_hash(name).to_vec()).unwrap_or_default(),
        container: args.get("container").is_some(),
        arch: args.get("arch").unwrap_or_default().replace("ESC", "\x1b"),
        internet: args.get("internet").is_some(),
    })
}

/// Parses a worker's features. `containers=none` is enough for private jobs, and
/// `model=Tesla_T4 gpu_mib=15360` describes its GPUs.
fn features(args: &Args<'_>) -> Option<Box<v1::Features>> {
    Some(Box::new(v1::Features {
        delegated_keys: true,
        buyer_rewards: args.get("buyer_rewards") == Some("yes"),
        extended_models: args.get("extended_models") == Some("yes"),
        int8_speed_percent: args.number("int8_percent", 0) as u32,
        decoder_features: args.get("decoder_features") == Some("yes"),
        streams: args.get("streams").is_some(),
        models_on_gpu: args.get("device") == Some("cuda"),
        inference: args.get("inference").is_some(),
        verified_programs: args.get("verified_programs").is_some(),
        private_networks: args.get("streams") == Some("private"),
        storage: args.get("storage").is_some(),
        shares_inputs: false,
        marked_answers: args.get("marked_answers") == Some("yes"),
        encryption: args.number("encryption", 0) == 1,
        step_sync: args.get("step_sync") == Some("yes"),
        disputes: args.get("disputes") == Some("yes"),
        training_options: args.get("training_options") == Some("yes"),
        containers: args.get("containers")?.to_owned(),
        internet: args.get("internet").unwrap_or("none").to_owned(),
        arch: args.get("arch").unwrap_or("amd64").replace("ESC", "\x1b"),
        limits: args.get("limits").is_some(),
        gpus: args.number("container_gpus", args.number("gpus", 0)) as u32,
        gpu_model: args.get("model").unwrap_or_default().replace('_', " "),
        gpu_ram_bytes: args.number("gpu_mib", 0) << 20,
    }))
}

/// Parses custom resources, as in `resources=licence:2,radio:1`.
fn resources(args: &Args<'_>) -> Vec<v1::Resource> {
    let all = args.get("resources").into_iter().flat_map(|all| all.split(','));
    let one = |one: &str| {
        let (name, amount) = one.split_once(':').unwrap();
        v1::Resource { name: name.to_owned(), amount: amount.parse().unwrap() }
    };
    all.map(one).collect()
}

/// Parses resource variants, as in `or=4:100:5,16:0:1`. Each has cores, hundredths of GPUs and a
/// weight.
fn variants(args: &Args<'_>) -> Vec<v1::Form> {
    let all = args.get("or").into_iter().flat_map(|all| all.split(','));
    let one = |one: &str| {
        let values: Vec<u32> = one.split(':').map(|value| value.parse().unwrap()).collect();
        let [cores, gpus_e2, weight] = values[..] else {
            panic!("{one}: a resource variant needs three numbers")
        };
        v1::Form { cores, gpus_e2, weight, ..v1::Form::default() }
    };
    all.map(one).collect()
}

/// Returns a machine's oldest lease of an array job.
fn lease(world: &World, signer: &str, job: &[u8; 20]) -> (u32, ArrayLease) {
    let machine = world.machine(signer);
    let none = ArrayLease {
        machine,
        first: 0,
        end: 1,
        deadline_ms: 0,
        since_ms: 0,
        expected_ms: 0,
        state: LeaseState::Running,
        twin: None,
    };
    let held = world.state.array_leases(JobId(*job)).find(|(_, lease)| lease.machine == machine);
    held.map_or((1, none), |(attempt, lease)| (attempt, *lease))
}

/// Returns the fields of an array job that `see` can check.
pub(super) fn fields(world: &World, name: &str, place: &str) -> BTreeMap<&'static str, String> {
    let id = world.job(name);
    let row = world.state.array(id).unwrap_or_else(|| panic!("{place}: no array"));
    let left = world
        .state
        .array_leases(id)
        .flat_map(|(attempt, _)| world.state.array_remaining_chunks(id, attempt));
    let leased = left.map(|(_, count)| count).sum::<u32>();
    let leases = world.state.array_leases(id);
    let suspended =
        leases.filter(|(attempt, _)| world.state.suspended_until_ms(id, *attempt).is_some());
    BTreeMap::from([
        ("state", row.state.as_str().to_owned()),
        ("closed", row.closed.map_or("", |closed| closed.as_str()).to_owned()),
        ("waiting", row.waiting.to_string()),
        ("leased", leased.to_string()),
        ("reason", normalise_message(world, &row.reason)),
        ("suspended", suspended.count().to_string()),
        ("done", row.done.to_string()),
        ("failed", row.failed.to_string()),
        ("tasks", row.spec.tasks.to_string()),
        (
            "submitted",
            world.state.schedule(id).map_or(0, |schedule| schedule.submitted).to_string(),
        ),
        ("left_out", world.state.schedule(id).map_or(0, |schedule| schedule.skipped).to_string()),
        ("sets", sets(world, id)),
        ("why", normalise_message(world, &world.state.array_wait_reason(row).unwrap_or_default())),
    ])
}

/// Normalises a message for comparison, replacing spaces with underscores and ids with scenario
/// names.
fn normalise_message(world: &World, text: &str) -> String {
    let name = |text: String, (name, id): (&String, &[u8; 20])| {
        text.replace(&JobId(*id).to_string(), name)
    };
    let text = world.names.iter().fold(text.replace(' ', "_"), name);
    ["m1", "m2", "m3"]
        .iter()
        .fold(text, |text, name| text.replace(&world.machine(name).to_string(), name))
}

/// Lists the checkpoint from which each task would resume, as in `0:a,1:b`.
fn sets(world: &World, id: JobId) -> String {
    let name = |hash| ('a'..='z').find(|name| named_hash(&name.to_string()) == hash).unwrap_or('?');
    let sets = world.state.checkpoints_of(id, 0..u64::MAX);
    let sets: Vec<String> =
        sets.iter().map(|(task, set)| format!("{task}:{}", name(set.manifest))).collect();
    sets.join(",")
}

/// Returns the verifier query of `verifiers=QUERY`, or of `trust=alice,bob`, which names owners.
pub(super) fn verifier_query(world: &World, args: &Args<'_>) -> String {
    let trusted = args.get("trust").map(|names| owners_query(world, names));
    trusted.unwrap_or_else(|| args.get("verifiers").unwrap_or_default().to_owned())
}

/// Returns the query for the machines of the accounts in a comma-separated list of names.
fn owners_query(world: &World, names: &str) -> String {
    let ids: Vec<String> = names.split(',').map(|name| world.account(name).to_string()).collect();
    format!("owner in {ids:?}")
}
