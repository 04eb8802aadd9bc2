//! Seeded sequences of workspaces, each of which continues from the save of the one before. The
//! files, the saving and the restoring are real. The clock, the user and the coordinators are
//! simulated, and the user also changes files in the middle of a save.

use super::{
    saver::{SaveHost, Saver, TaskState},
    tests::{Coordinators, Entry, KEPT, Snapshot, kept_directory, snapshot},
};
use matrixai_protocol::{Hash, philox::mix64};
use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const SEQUENCES: u64 = 200;
const WORKSPACES_PER_SEQUENCE: u8 = 4;
const LOSS_MAX: Duration = Duration::from_secs(60);
/// The speed of the machine's uplink.
const BYTES_PER_MS: u64 = 2_000;
/// The prefix of the one file that the user renames but never changes or deletes.
const RENAMED: &str = "renamed";

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix64(self.0) % end
    }

    fn ms_below(&mut self, end: u64) -> Duration {
        Duration::from_millis(self.below(end))
    }

    fn bytes(&mut self, count: u64) -> Vec<u8> {
        let start = self.below(u64::MAX / 2);
        let words: Vec<_> =
            (0..count.div_ceil(8)).map(|at| mix64(start + at).to_le_bytes()).collect();
        words.as_flattened()[..count as usize].to_vec()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The workspace was stopped or idle, or its worker got SIGTERM.
    Stop,
    SpentBudget,
    KilledWorker,
}

impl End {
    /// Returns the time for which the lease outlasts the task. For a spent budget, that is a
    /// quarter of the shortest rental.
    const fn lease_time(self) -> Duration {
        Duration::from_secs(match self {
            Self::Stop => 300,
            Self::SpentBudget => 15,
            Self::KilledWorker => 0,
        })
    }
}

/// One workspace, from its start to the end of its lease.
struct World {
    random: Random,
    root: PathBuf,
    now: Duration,
    end: (Duration, End),
    next_change: Duration,
    /// The longest pause between two changes by the user, in ms.
    pause_ms_max: u64,
    has_large_files: bool,
    file_clock: SystemTime,
    /// The expected directory after each change, with the time of the change.
    history: Vec<(Duration, Snapshot)>,
    coordinators: Coordinators,
    uploads: VecDeque<(Hash, Vec<u8>)>,
    /// The number of requests that may still fail.
    failures_left: u64,
}

impl World {
    fn state(&self) -> TaskState {
        let (at, end) = self.end;
        match self.now {
            now if now >= at + end.lease_time() => TaskState::Abandoned,
            now if now >= at => TaskState::Ended,
            _ => TaskState::Running,
        }
    }

    fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while self.next_change <= until && self.next_change < self.end.0 {
            let mut model = self.history.last().unwrap().1.clone();
            self.change(&mut model);
            self.history.push((self.next_change, model));
            self.next_change += self.random.ms_below(self.pause_ms_max);
        }
        self.now = until;
    }

    /// Lets the time of a request pass, and returns whether the request has succeeded.
    fn request(&mut self, bytes: usize) -> io::Result<()> {
        let latency = self.random.ms_below(600);
        self.advance(latency + Duration::from_millis(bytes as u64 / BYTES_PER_MS));
        let fails = self.failures_left > 0 && self.random.below(6) == 0;
        self.failures_left -= u64::from(fails);
        if fails || self.state() == TaskState::Abandoned {
            return Err(io::Error::other("the connection was lost"));
        }
        Ok(())
    }

    /// Makes one random change to the directory, and to its model.
    fn change(&mut self, model: &mut Snapshot) {
        let dir = format!("d{}", self.random.below(3));
        let name = format!("{dir}/f{}", self.random.below(6));
        if !model.contains_key(&dir) {
            fs::create_dir(self.root.join(&dir)).unwrap();
            return self.set_mode(model, &dir, Entry::Directory { mode: 0o750 });
        }
        let (path, choice) = (self.root.join(&name), self.random.below(10));
        match (choice, model.get(&name).cloned()) {
            (0, _) => {
                let new = format!("{dir}/{RENAMED}{}", self.random.below(u64::MAX));
                match model.keys().find(|path| path.contains(RENAMED)).cloned() {
                    Some(old) => self.rename(model, &old, &new),
                    None => self.write(model, &new, b"precious".to_vec(), true),
                }
            }
            (1, Some(Entry::Directory { .. })) => {
                fs::remove_dir(path).unwrap();
                model.remove(&name);
            }
            (1 | 2, Some(Entry::File { .. } | Entry::Link(_))) => {
                fs::remove_file(path).unwrap();
                model.remove(&name);
            }
            (1, None) => {
                fs::create_dir(path).unwrap();
                self.set_mode(model, &name, Entry::Directory { mode: 0o700 });
            }
            (2, None) => {
                let target = ["f0", "../d1", "/missing"][self.random.below(3) as usize];
                symlink(target, path).unwrap();
                model.insert(name, Entry::Link(target.into()));
            }
            (3, Some(Entry::File { data, mode, modified })) => {
                self.set_mode(model, &name, Entry::File { data, mode: mode ^ 0o151, modified });
            }
            (4, _) if self.has_large_files && self.random.below(30) == 0 => {
                let data = self.random.bytes(2_200_000);
                self.write(model, "weights.new", data, true);
                self.rename(model, "weights.new", "weights");
            }
            (4..=6, None | Some(Entry::File { .. })) => {
                let bytes = self.random.below(400);
                let data = self.random.bytes(bytes);
                self.write(model, &name, data, true);
            }
            _ => self.write(model, "train.log", b"one more step\n".to_vec(), false),
        }
    }

    /// Rewrites a file in place, or appends to it.
    fn write(&mut self, model: &mut Snapshot, name: &str, new: Vec<u8>, truncates: bool) {
        let mut options = File::options();
        options.create(true).write(true).truncate(truncates).append(!truncates);
        let mut file = options.open(self.root.join(name)).unwrap();
        file.write_all(&new).unwrap();
        // The real clock hardly moves, so each write gets a time of its own.
        let modified = UNIX_EPOCH + Duration::from_nanos(self.random.below(1 << 60));
        file.set_modified(modified).unwrap();
        let data = match model.get(name) {
            Some(Entry::File { data, .. }) if !truncates => [&data[..], &new].concat(),
            _ => new,
        };
        self.set_mode(model, name, Entry::File { data: Rc::new(data), mode: 0o640, modified });
    }

    fn set_mode(&self, model: &mut Snapshot, name: &str, entry: Entry) {
        if let Entry::File { mode, .. } | Entry::Directory { mode } = entry {
            fs::set_permissions(self.root.join(name), Permissions::from_mode(mode)).unwrap();
        }
        model.insert(name.to_owned(), entry);
    }

    fn rename(&self, model: &mut Snapshot, old: &str, new: &str) {
        fs::rename(self.root.join(old), self.root.join(new)).unwrap();
        let entry = model.remove(old).unwrap();
        model.insert(new.to_owned(), entry);
    }

    /// Returns the age, at the task's end, of the oldest change that a restored directory lacks.
    /// Panics if the directory has an entry in a state in which it never was.
    fn loss(&self, restored: &Snapshot, context: &str) -> Option<Duration> {
        let models = self.history.iter().map(|(_, model)| model);
        let paths: BTreeSet<&String> = models.chain([restored]).flat_map(Snapshot::keys).collect();
        let age_of_lost_change = |path: &String| {
            let is_same = |(_, model): &(_, Snapshot)| model.get(path) == restored.get(path);
            let last = self.history.iter().rposition(is_same);
            let last = last.unwrap_or_else(|| panic!("{context}: {path} is corrupt"));
            self.history.get(last + 1).map(|(at, _)| self.end.0 - *at)
        };
        paths.into_iter().filter_map(age_of_lost_change).max()
    }
}

struct Host(RefCell<World>);

impl SaveHost for Host {
    fn now(&self) -> Duration {
        self.0.borrow().now
    }

    /// The saver reads this clock between its scan and its reads, so time passes here too.
    fn file_clock(&self) -> SystemTime {
        let mut world = self.0.borrow_mut();
        let time = world.random.ms_below(100);
        world.advance(time);
        world.file_clock
    }

    fn state(&self) -> TaskState {
        self.0.borrow().state()
    }

    fn wait_until(&mut self, time: Duration) {
        let world = self.0.get_mut();
        world.advance(time.min(world.end.0).saturating_sub(world.now));
    }

    fn start_upload(&mut self, hash: Hash, artifact: Vec<u8>) {
        self.0.get_mut().uploads.push_back((hash, artifact));
    }

    fn finish_upload(&mut self) -> io::Result<()> {
        let world = self.0.get_mut();
        let (hash, artifact) = world.uploads.pop_front().unwrap();
        world.request(artifact.len())?;
        world.coordinators.artifacts.insert(hash, artifact);
        Ok(())
    }

    fn commit(&mut self, manifest: Hash, _: u64) -> io::Result<()> {
        let world = self.0.get_mut();
        let result = world.request(0);
        let only_reply_is_lost =
            world.state() != TaskState::Abandoned && world.random.below(2) == 0;
        if result.is_ok() || only_reply_is_lost {
            world.coordinators.commit(manifest);
        }
        result
    }

    fn log(&mut self, _: String) {}
}

/// Runs one sequence, and returns the longest loss after a killed worker.
fn run_sequence(seed: u64, home: &Path) -> Duration {
    let (mut random, mut coordinators) = (Random(mix64(seed)), Coordinators::default());
    let (mut task_dir, mut loss_max) = (home.join("0"), Duration::ZERO);
    let mut restored = coordinators.restore(&task_dir).unwrap();
    for number in 1..=WORKSPACES_PER_SEQUENCE {
        let end = [End::Stop, End::SpentBudget, End::KilledWorker][random.below(3) as usize];
        let root = task_dir.join(KEPT);
        let mut host = Host(RefCell::new(World {
            now: Duration::ZERO,
            end: (random.ms_below(200_000), end),
            next_change: random.ms_below(3_000),
            pause_ms_max: [2_000, 6_000, 60_000][random.below(3) as usize],
            has_large_files: seed.is_multiple_of(10),
            // Either all files have settled, or none has.
            file_clock: UNIX_EPOCH + Duration::from_secs(random.below(2) << 40),
            history: vec![(Duration::ZERO, snapshot(&root))],
            uploads: VecDeque::new(),
            // The bound after a kill holds only while the coordinators are reachable.
            failures_left: if end == End::KilledWorker { 0 } else { random.below(3) },
            random: Random(random.below(u64::MAX)),
            root,
            coordinators,
        }));
        Saver::new(kept_directory(&task_dir), ([number; 20], 0), restored).run(&mut host);

        let (world, context) = (host.0.into_inner(), format!("seed {seed}, {number}, {end:?}"));
        task_dir = home.join(number.to_string());
        restored = world.coordinators.restore(&task_dir).unwrap();
        let found = snapshot(&task_dir.join(KEPT));
        let loss = world.loss(&found, &context);
        if end == End::KilledWorker {
            loss_max = loss_max.max(loss.unwrap_or_default());
            assert!(loss_max <= LOSS_MAX, "{context}: {loss:?} of work are lost");
            let has_it = |model: &Snapshot| model.keys().any(|path| path.contains(RENAMED));
            let mut old = world.history.iter().filter(|(at, _)| *at + LOSS_MAX <= world.end.0);
            assert!(has_it(&found) || !old.any(|(_, model)| has_it(model)), "{context}: renamed");
        } else {
            assert_eq!(loss, None, "{context}: work is lost after an orderly end");
        }
        coordinators = world.coordinators;
    }
    loss_max
}

#[test]
fn nothing_is_lost_after_an_orderly_end_and_at_most_a_minute_after_a_kill() {
    let run = |seed| run_sequence(seed, tempfile::tempdir().unwrap().path());
    let loss = (0..SEQUENCES).map(run).max().unwrap();
    assert!(loss > Duration::ZERO, "no worker was killed with unsaved changes");
    let summary = format!("{SEQUENCES} sequences; the longest loss after a kill was {loss:?}\n");
    io::stderr().write_all(summary.as_bytes()).unwrap();
}
