//! Queries over the records that a view of the state has committed to.

use super::{
    error::RecordError,
    keys::{self, Key, List, Lookup, Order, Topic},
    run::{Source, merged, whole_key},
    store::{Holdings, RecordStore, Unindexed},
};
use matrixai_proto::v1::{self, RecordKind};
use matrixai_state::{
    State,
    ids::{AccountId, JobId, MachineId},
    records::{self, Content, TILE_RECORDS, Tile},
};
use prost::Message as _;
use std::{
    collections::BTreeSet,
    ops::{ControlFlow, Range, RangeInclusive},
    sync::Arc,
};

/// A record with its position.
pub(super) type Placed = (u64, v1::Record);

/// The records up to one view. Every method may block on the disk. None of them says that something does
/// not exist while a tile is missing.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    pub(super) store: &'a RecordStore,
    view: &'a State,
    holdings: Holdings,
    open_tile: Option<Arc<Unindexed>>,
    /// The view's tiles that this coordinator lacks.
    gaps: Vec<Range<u64>>,
}

/// The progress of a task that follows the records of a [`Topic`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Feed {
    /// The ledger time from which records are wanted, in ms.
    since_ms: u64,
    /// The position of the first record that has not been seen.
    position: u64,
}

impl Feed {
    /// Starts with the records that were written from this ledger time on, in ms.
    pub(crate) const fn since(since_ms: u64) -> Self {
        Self { since_ms, position: 0 }
    }

    /// Starts after the records of a view.
    pub(crate) fn after(view: &State) -> Self {
        Self { since_ms: view.now_ms(), position: view.records_end() }
    }

    /// Goes back by this many ms, so that the records since then are seen again.
    pub(crate) const fn rewound(self, ms: u64) -> Self {
        Self::since(self.since_ms.saturating_sub(ms))
    }

    /// Whether a view has records that have not been seen.
    pub(crate) fn is_behind(&self, view: &State) -> bool {
        self.position < view.records_end()
    }
}

impl RecordStore {
    /// Returns a reader of the records up to a view.
    pub(crate) fn reader<'a>(&'a self, view: &'a State) -> Reader<'a> {
        let holdings = self.holdings();
        let gaps = holdings.gaps(view.sealed_tiles());
        Reader { store: self, view, holdings, open_tile: self.open_tile(view), gaps }
    }
}

impl<'a> Reader<'a> {
    pub(crate) const fn view(&self) -> &'a State {
        self.view
    }

    /// Checks that every tile is either here or lost, and returns whether none is lost.
    ///
    /// # Errors
    /// Fails with [`RecordError::Fetching`] otherwise.
    pub(crate) fn is_complete(&self) -> Result<bool, RecordError> {
        self.check_from(0).map(|()| self.gaps.is_empty())
    }

    /// Checks that no tile from this position on is still to be fetched.
    fn check_from(&self, position: u64) -> Result<(), RecordError> {
        let mut later = self.gaps.iter().filter(|gap| gap.end > position / TILE_RECORDS);
        if later.all(|gap| self.holdings.lost.covers(gap)) {
            Ok(())
        } else {
            Err(RecordError::Fetching)
        }
    }

    /// Checks that no missing tile can have a record from this ledger time on, in ms. Without that, data
    /// that seems unneeded may belong to a job whose record an operator is about to restore.
    ///
    /// # Errors
    /// Fails otherwise.
    pub(crate) fn check_complete_since(&self, since_ms: u64) -> Result<(), RecordError> {
        self.is_complete()?;
        let Some(gap) = self.gaps.last() else { return Ok(()) };
        let next = gap.end * TILE_RECORDS;
        let is_old = next < self.view.records_end() && self.record(next)?.recorded_ms < since_ms;
        if is_old { Ok(()) } else { Err(RecordError::Lost) }
    }

    /// Returns the number of the view's tiles that this coordinator lacks.
    pub(crate) fn missing_tiles(&self) -> u64 {
        self.gaps.iter().map(|gap| gap.end - gap.start).sum()
    }

    /// Checks that something that was not found does not exist.
    ///
    /// # Errors
    /// Fails if it may be in a tile that is missing.
    pub(crate) fn check_absence(&self) -> Result<(), RecordError> {
        if self.is_complete()? { Ok(()) } else { Err(RecordError::Lost) }
    }

    /// Adds the rows of a retired job to `state`. Returns `false` if there is no such job, and `true`
    /// without adding anything if the view has all its rows.
    ///
    /// # Errors
    /// Fails if the answer depends on a tile that is missing.
    pub(crate) fn restore_job(&self, state: &mut State, job: JobId) -> Result<bool, RecordError> {
        if self.view.is_resident(job) {
            return Ok(true);
        }
        let records = self.records_of(job)?;
        records.iter().try_for_each(|(_, record)| state.restore(record))?;
        Ok(!records.is_empty())
    }

    /// Adds the rows of the job whose first record is at this position to `state`.
    pub(crate) fn restore_job_at(
        &self,
        state: &mut State,
        position: u64,
    ) -> Result<(), RecordError> {
        Ok(self.records_at(position)?.iter().try_for_each(|(_, record)| state.restore(record))?)
    }

    /// Adds the rows of a retired block, volume, offer or agreement to `state`, if it has a record.
    pub(crate) fn restore(
        &self,
        state: &mut State,
        kind: Lookup,
        id: [u8; 20],
    ) -> Result<(), RecordError> {
        let Some(position) = self.newest(kind, id)? else { return self.check_absence() };
        Ok(self.with_parts(position)?.iter().try_for_each(|(_, record)| state.restore(record))?)
    }

    /// Adds the rows of a machine that has retired and has not returned to `state`. The machine's main row
    /// is in the view, so a lost record is no error.
    pub(crate) fn restore_machine(
        &self,
        state: &mut State,
        machine: MachineId,
    ) -> Result<(), RecordError> {
        match self.view.machine_record(machine).map(|position| self.record(position)) {
            None | Some(Err(RecordError::Lost)) => Ok(()),
            Some(record) => Ok(state.restore(&record?)?),
        }
    }

    /// Returns a retired job's newest amendment, its first record and its parts, in that order. The list
    /// is empty if no such job has retired.
    pub(super) fn records_of(&self, job: JobId) -> Result<Vec<Placed>, RecordError> {
        match self.newest(Lookup::Job, job.0)? {
            Some(position) => self.records_at(position),
            None => self.check_absence().map(|()| Vec::new()),
        }
    }

    fn records_at(&self, position: u64) -> Result<Vec<Placed>, RecordError> {
        // A later tile may have an amendment.
        self.check_from(position)?;
        let mut records = self.with_parts(position)?;
        let id = records.first().map(|(_, record)| id_of(record)).unwrap_or_default();
        if let Some(amended) = self.newest(Lookup::Amendment, id)? {
            records.insert(0, (amended, self.record(amended)?));
        }
        Ok(records)
    }

    fn with_parts(&self, mut position: u64) -> Result<Vec<Placed>, RecordError> {
        let first = self.record(position)?;
        let (parts, mut records) = (first.parts, vec![(position, first)]);
        for _ in 0..parts {
            let tile = self.tile(position / TILE_RECORDS)?;
            let is_last = position % TILE_RECORDS + 1 >= tile.records.len() as u64;
            position = if is_last { (tile.number() + 1) * TILE_RECORDS } else { position + 1 };
            records.push((position, self.record(position)?));
        }
        Ok(records)
    }

    /// Returns the record at a position.
    pub(crate) fn record(&self, position: u64) -> Result<v1::Record, RecordError> {
        let tile = self.tile(position / TILE_RECORDS)?;
        let bytes = tile.records.get((position % TILE_RECORDS) as usize);
        let absent = || RecordError::Damaged(format!("there is no record at position {position}"));
        Ok(v1::Record::decode(&**bytes.ok_or_else(absent)?)?)
    }

    pub(super) fn tile(&self, number: u64) -> Result<Arc<Tile>, RecordError> {
        match self.in_memory(number)? {
            Some(tile) => Ok(Arc::clone(tile)),
            None => self.store.tile(number),
        }
    }

    /// Returns a tile that is open or queued, or `None` if it is indexed.
    pub(super) fn in_memory(&self, number: u64) -> Result<Option<&Arc<Tile>>, RecordError> {
        let open = self.open_tile.as_ref().filter(|open| open.tile.number() == number);
        match open.or_else(|| self.holdings.queued.get(&number)) {
            Some(of) => Ok(Some(&of.tile)),
            None if self.holdings.indexed.tiles.contains(number) => Ok(None),
            None if self.holdings.lost.contains(number) => Err(RecordError::Lost),
            None => Err(RecordError::Fetching),
        }
    }

    /// Returns the position of the newest record to which an id leads, among the tiles that are here.
    fn newest(&self, kind: Lookup, id: [u8; 20]) -> Result<Option<u64>, RecordError> {
        let key = self.keys(kind.keys(&(id..=id))).next().transpose()?;
        Ok(key.as_ref().map(keys::position))
    }

    /// Returns the ids in a range that lead to records, each with the position of its record, among the
    /// tiles that are here. With `owner`, most ids of other accounts' jobs are left out.
    pub(crate) fn find(
        &self,
        kind: Lookup,
        ids: &RangeInclusive<[u8; 20]>,
        owner: Option<AccountId>,
    ) -> impl Iterator<Item = Result<([u8; 20], u64), RecordError>> + use<'_, 'a> {
        let is_other = move |key: &Key| owner.is_some_and(|owner| !keys::may_belong_to(key, owner));
        let found = self.keys(kind.keys(ids)).filter(move |key| !key.as_ref().is_ok_and(is_other));
        found.map(|key| key.map(|key| (keys::lookup_id(&key), keys::position(&key))))
    }

    /// Returns the id of the subject of the record at a position.
    pub(crate) fn subject_at(&self, position: u64) -> Result<[u8; 20], RecordError> {
        self.record(position).map(|record| id_of(&record))
    }

    /// Returns the rows of several lists that lie in a range, newest first and each with the position of
    /// its record, among the tiles that are here.
    pub(crate) fn list(
        &self,
        lists: &[List<'_>],
        places: &RangeInclusive<Order>,
    ) -> impl Iterator<Item = Result<(Order, u64), RecordError>> + use<'_, 'a> {
        let sources = lists.iter().map(|list| Box::new(self.keys(list.keys(places))) as Source<'_>);
        let found = merged(sources.collect(), Order::of_key);
        found.map(|key| key.map(|key| (Order::of_key(&key), keys::position(&key))))
    }

    /// Returns the subjects of the records of a topic that a feed has not seen.
    ///
    /// # Errors
    /// Fails while tiles are being fetched.
    pub(crate) fn news(&self, topic: Topic, feed: Feed) -> Result<BTreeSet<[u8; 20]>, RecordError> {
        self.is_complete()?;
        let is_seen = |key: &Key| keys::position(key) < feed.position;
        let new =
            self.keys(topic.keys(feed.since_ms)).filter(|key| !key.as_ref().is_ok_and(is_seen));
        new.map(|key| key.map(|key| keys::topic_id(&key))).collect()
    }

    /// Visits the retired jobs that closed at or after a ledger time in ms and are not deleted. Each
    /// comes with a state that has its rows and nothing of the view. The jobs of lost tiles are skipped.
    ///
    /// # Errors
    /// Fails while tiles are being fetched.
    pub(crate) fn visit_jobs(
        &self,
        closed_from_ms: u64,
        visit: &mut dyn FnMut(&State, JobId) -> ControlFlow<()>,
    ) -> Result<(), RecordError> {
        self.is_complete()?;
        let blank = State::genesis(&self.view.genesis_config().bytes)
            .map_err(|error| RecordError::Damaged(error.to_string()))?;
        // The records are read backwards, so a job's amendments and parts come before the job.
        let (mut deleted, mut parts) = (BTreeSet::new(), Vec::new());
        for number in (0..self.view.records_end().div_ceil(TILE_RECORDS)).rev() {
            let tile = match self.tile(number) {
                Err(RecordError::Lost) => continue,
                tile => tile?,
            };
            let mut state = blank.clone();
            for bytes in tile.records.iter().rev() {
                let record = v1::Record::decode(&**bytes)?;
                let job = JobId(id_of(&record));
                if record.recorded_ms < closed_from_ms {
                    return Ok(());
                }
                if record.kind() == RecordKind::Part {
                    parts.push(record);
                    continue;
                }
                let own_parts = std::mem::take(&mut parts);
                if record.kind() == RecordKind::Amendment
                    && records::contents(&record)?.contains(&Content::Deletion)
                {
                    deleted.insert(job);
                }
                let Some(summary) = &record.job else { continue };
                if deleted.remove(&job) || summary.closed_ms < closed_from_ms {
                    continue;
                }
                own_parts.iter().chain([&record]).try_for_each(|record| state.restore(record))?;
                if state.deletion(job.0).is_none() && visit(&state, job).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the keys in a range, in descending order.
    fn keys(
        &self,
        range: RangeInclusive<Key>,
    ) -> impl Iterator<Item = Result<Key, RecordError>> + use<'_, 'a> {
        let ((first, last), indexed) = (range.into_inner(), &self.holdings.indexed);
        let (tiles, mut sources) = (self.view.sealed_tiles(), Vec::<Source<'_>>::new());
        for run in &indexed.runs {
            let keys = run.keys_from(last, Some(&self.store.index.cache));
            let keys = keys.take_while(move |key| key.as_ref().map_or(true, |key| *key >= first));
            // The index can be ahead of the view, whose open tile then has some of the same records.
            let is_ahead = move |key: &Key| keys::position(key) / TILE_RECORDS >= tiles;
            let keys = keys.filter(move |key| !key.as_ref().is_ok_and(is_ahead));
            sources.push(Box::new(keys.map(|key| key.map_err(|error| self.index_failed(error)))));
        }
        let queued = self.holdings.queued.range(..tiles);
        let queued = queued.filter(|(number, _)| !indexed.tiles.contains(**number));
        for tile in queued.map(|(_, tile)| tile).chain(&self.open_tile) {
            sources.push(match tile.keys() {
                Ok(keys) => {
                    let up_to_last = keys[..keys.partition_point(|key| *key <= last)].iter().rev();
                    Box::new(up_to_last.take_while(move |key| **key >= first).copied().map(Ok))
                }
                Err(error) => Box::new(std::iter::once(Err(error))),
            });
        }
        merged(sources, whole_key)
    }

    fn index_failed(&self, error: RecordError) -> RecordError {
        if !error.is_damage() {
            return error;
        }
        self.store.discard_index(&self.holdings.indexed, &error);
        RecordError::Fetching
    }
}

fn id_of(record: &v1::Record) -> [u8; 20] {
    record.id.as_slice().try_into().unwrap_or_default()
}
