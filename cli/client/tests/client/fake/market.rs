//! The contents of a fake cluster, and its answers to the calls that planning and submission make.

use super::{BUYER, FakeCluster, Machine, history::History, id, name, wire};
use matrixai_client::v1::{self, command::Kind};
use matrixai_protocol::{array::Work, ids::cluster_id};
use matrixai_state::{
    market::{listing::PAGE_MAX, query::Query},
    rules,
};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;

type Reply = Result<Vec<u8>, Status>;
type Answer = Box<dyn Fn(&[u8]) -> Reply + Send>;

/// The builder of a fake cluster, which also records what the client sends.
#[must_use]
pub(crate) struct Market {
    machines: Vec<Machine>,
    /// The balance of each account, by its name.
    balances: BTreeMap<String, String>,
    /// The loans to the buyer.
    loans: Vec<v1::Loan>,
    /// The buyer's key as a member of its account, if it is a delegated one.
    member: Option<v1::Member>,
    history: History,
    status: v1::GetStatusReply,
    policy: v1::GetPolicyReply,
    refusal: Option<v1::Outcome>,
    answers: BTreeMap<&'static str, Answer>,
    pub(super) commands: Vec<Kind>,
    pub(super) uploads: usize,
}

impl Market {
    /// Describes a current cluster with these machines and a fee of 1 %. The buyer has 100 MAI.
    pub(crate) fn new(machines: impl IntoIterator<Item = Machine>) -> Self {
        let status = v1::GetStatusReply {
            cluster_id: vec![7; 32],
            now_ms: 1_800_000_000_000,
            keeps_private: true,
            ..Default::default()
        };
        let market = Self {
            machines: machines.into_iter().collect(),
            balances: BTreeMap::new(),
            loans: Vec::new(),
            member: None,
            history: History::default(),
            status,
            policy: v1::GetPolicyReply { fee_bp: 100, ..Default::default() },
            refusal: None,
            answers: BTreeMap::new(),
            commands: Vec::new(),
            uploads: 0,
        };
        market.account(BUYER, "100").rules_version(rules::NEWEST)
    }

    /// Opens an account with a balance in MAI, or replaces its balance.
    pub(crate) fn account(mut self, name: &str, balance: &str) -> Self {
        self.balances.insert(name.to_owned(), wire(balance));
        self
    }

    /// Lets an owner lend its machines to the buyer, who may not have accepted them yet.
    pub(crate) fn loan(mut self, lender: &str, accepted: bool) -> Self {
        let (owner, user) = (id(lender), id(BUYER));
        self.loans.push(v1::Loan { owner, user, weight: 1, accepted, ..Default::default() });
        self
    }

    /// Makes the buyer's key a delegated one, with this much of its daily budget left in MAI.
    pub(crate) fn delegated_key(mut self, available: &str) -> Self {
        self.member = Some(v1::Member { available_today: wire(available), ..Default::default() });
        self
    }

    /// Adds a job, which is newer than those that were added before it.
    pub(crate) fn job(mut self, job: v1::Job) -> Self {
        self.history.jobs.push(job);
        self
    }

    /// Makes the coordinator one of a release whose job lists have no cursors and few filters.
    pub(crate) fn without_records(mut self) -> Self {
        self.history.is_older = true;
        self.rules_version(6)
    }

    /// Makes the cluster one that has lost some of its old jobs.
    pub(crate) fn with_lost_records(mut self) -> Self {
        self.history.has_lost_records = true;
        self
    }

    /// Gives the cluster a genesis, whose hash becomes its id.
    pub(crate) fn genesis(mut self, genesis: &v1::Genesis) -> Self {
        self.policy.minimum_balance.clone_from(&genesis.minimum_balance);
        let genesis = genesis.encode_to_vec();
        self.status.cluster_id = cluster_id(&genesis).to_vec();
        self.answer("Cluster/GetGenesis", move |_: v1::GetGenesisRequest| {
            Ok(v1::GetGenesisReply { genesis: genesis.clone(), ..Default::default() })
        })
    }

    pub(crate) fn rules_version(mut self, version: u32) -> Self {
        (self.status.rules_version, self.policy.rules_version) = (version, version);
        self
    }

    /// Makes the coordinator one of a release without private jobs.
    pub(crate) fn without_private_jobs(mut self) -> Self {
        self.status.keeps_private = false;
        self
    }

    /// Makes the ledger refuse every command, with a code and a name from `docs/reference/errors.md`.
    pub(crate) fn refusing(mut self, code: u32, name: &str, detail: &str) -> Self {
        let (name, detail) = (name.to_owned(), detail.to_owned());
        self.refusal = Some(v1::Outcome { code, name, detail, id: Vec::new() });
        self
    }

    /// Provides the answer to a method such as `Storage/GetStorage`, or replaces the built-in one.
    pub(crate) fn answer<Request: Message + Default, Response: Message>(
        mut self,
        method: &'static str,
        answer: impl Fn(Request) -> Result<Response, Status> + Send + 'static,
    ) -> Self {
        let encoded = move |request: &[u8]| Ok(answer(decode(request))?.encode_to_vec());
        self.answers.insert(method, Box::new(encoded));
        self
    }

    pub(crate) fn start(self) -> FakeCluster {
        FakeCluster::start(self)
    }

    /// Answers a call, given its first message.
    pub(super) fn reply(&mut self, method: &str, request: &[u8]) -> Reply {
        if let Some(answer) = self.answers.get(method) {
            return answer(request);
        }
        Ok(match method {
            "Cluster/GetStatus" => self.status.encode_to_vec(),
            "Cluster/GetPolicy" => self.policy.encode_to_vec(),
            "Accounts/GetAccount" => self.get_account(&decode(request))?.encode_to_vec(),
            "Accounts/ListLoans" => {
                v1::ListLoansReply { borrowed: self.loans.clone(), ..Default::default() }
                    .encode_to_vec()
            }
            "Market/SearchOffers" => self.search_offers(&decode(request))?.encode_to_vec(),
            "Market/ListMachines" => self.list_machines(&decode(request)).encode_to_vec(),
            "Jobs/ListJobs" => self.history.list_jobs(decode(request)).encode_to_vec(),
            "Cluster/FindId" => self.find_id(&decode(request))?.encode_to_vec(),
            "Jobs/PlanArrays" => self.plan_arrays(&decode(request)).encode_to_vec(),
            "Ledger/Submit" => self.submit(decode(request)).encode_to_vec(),
            "Storage/GetStorage" => v1::GetStorageReply::default().encode_to_vec(),
            "Artifacts/Stat" => v1::StatReply::default().encode_to_vec(),
            "Artifacts/Put" => {
                self.uploads += 1;
                v1::PutReply { replicas: 1 }.encode_to_vec()
            }
            _ => panic!("the test has not provided for {method}: add it with `Market::answer`"),
        })
    }

    fn get_account(&self, request: &v1::GetAccountRequest) -> Result<v1::Account, Status> {
        // Only the buyer has a key, which is longer than an id.
        let name =
            if request.account.len() == 32 { BUYER.to_owned() } else { name(&request.account) };
        let balance = self.balances.get(&name).ok_or_else(|| Status::not_found("no account"))?;
        let member = self.member.clone().filter(|_| request.account.len() == 32);
        Ok(v1::Account { id: id(&name), balance: balance.clone(), member, ..Default::default() })
    }

    /// Lists each machine's cheapest matching offer, like `State::search`.
    fn search_offers(
        &self,
        request: &v1::SearchOffersRequest,
    ) -> Result<v1::SearchOffersReply, Status> {
        assert!(
            request.gpus == 0
                && request.model.is_empty()
                && request.region.is_empty()
                && !request.group_pools,
            "the fake market applies only a search's query"
        );
        let query = Query::parse(&request.query)
            .map_err(|error| Status::invalid_argument(format!("query: {error}")))?;
        let mut found: Vec<&Machine> = self.machines.iter().collect();
        found.sort_by_key(|of| of.price());
        let mut seen = BTreeSet::new();
        found.retain(|of| {
            of.offer.status == "open" && query.accepts(*of) && seen.insert(of.machine.id.clone())
        });
        match request.sort.as_str() {
            "price" => {}
            "price-per-speed" => found.sort_by_key(|of| {
                let cost = |speed| (of.price() << 64) / u128::from(speed);
                of.measured_speed().map_or(u128::MAX, cost)
            }),
            other => panic!("the fake market cannot sort by {other:?}"),
        }
        let listing = |of: &&Machine| v1::Listing {
            offer: Some(of.offer.clone()),
            machine: Some(of.machine.clone()),
            ..Default::default()
        };
        let listings = page(&found, request.page, request.per_page).map(listing).collect();
        Ok(v1::SearchOffersReply { listings, total: found.len() as u32, ..Default::default() })
    }

    fn list_machines(&self, request: &v1::ListMachinesRequest) -> v1::ListMachinesReply {
        let by_id: BTreeMap<_, _> =
            self.machines.iter().map(|of| (&of.machine.id, of.machine.clone())).collect();
        let mut machines: Vec<_> = by_id.into_values().collect();
        machines.retain(|of| request.owner.is_empty() || of.owner == request.owner);
        let total = machines.len() as u32;
        let mut next_cursor = Vec::new();
        if request.per_page > 0 {
            machines = page(&machines, request.page, request.per_page).cloned().collect();
        } else {
            machines.retain(|of| of.id > request.cursor);
            let limit = if request.limit == 0 { 10_000 } else { request.limit as usize };
            if machines.len() > limit {
                machines.truncate(limit);
                next_cursor.clone_from(&machines[limit - 1].id);
            }
        }
        v1::ListMachinesReply { machines, total, online: total, next_cursor }
    }

    fn find_id(&self, request: &v1::FindIdRequest) -> Result<v1::FindIdReply, Status> {
        if request.kind != "machine" {
            return self.history.find_id(request);
        }
        let digits = request.digits.to_lowercase();
        let ids: BTreeSet<_> = self.machines.iter().map(|of| &of.machine.id).collect();
        let found = ids.into_iter().filter(|id| hex::encode(id).starts_with(&digits));
        Ok(v1::FindIdReply { ids: found.take(2).cloned().collect() })
    }

    /// Lists the buyer's own and borrowed machines that could serve a model. Any other job gets the answer for a buyer
    /// without machines, because the fake has no scheduler.
    fn plan_arrays(&self, request: &v1::PlanArraysRequest) -> v1::PlanArraysReply {
        if let [job] = &request.arrays[..]
            && job.program.as_ref().and_then(v1::Program::work) == Some(Work::Serving)
        {
            let query = Query::parse(&job.query).unwrap();
            let is_lent = |of: &Machine| {
                self.loans.iter().any(|loan| loan.accepted && loan.owner == of.machine.owner)
            };
            let usable = self.machines.iter().filter(|of| {
                (of.is_buyers() || is_lent(of)) && of.machine.status == "idle" && query.accepts(*of)
            });
            let places = usable.map(|of| v1::Place {
                machine: of.machine.id.clone(),
                at_once: 1,
                idle: true,
            });
            let plan = v1::ExplainArrayReply { places: places.collect(), ..Default::default() };
            return v1::PlanArraysReply { plans: vec![plan], refusal: None };
        }
        assert!(
            !self.machines.iter().any(Machine::is_buyers),
            "the buyer owns a machine, so the test must answer Jobs/PlanArrays itself"
        );
        let planned = if self.refusal.is_some() { 0 } else { request.arrays.len() };
        let plans = vec![v1::ExplainArrayReply::default(); planned];
        v1::PlanArraysReply { plans, refusal: self.refusal.clone() }
    }

    /// Records a batch of commands. A test's first command creates `id("job-1")`.
    fn submit(&mut self, request: v1::SubmitRequest) -> v1::SubmitReply {
        let batch: v1::Batch = decode(&request.envelope.unwrap().payload);
        let mut outcomes = Vec::new();
        for command in batch.commands {
            self.commands.push(command.kind.unwrap());
            let id = id(&format!("job-{}", self.commands.len()));
            let done = v1::Outcome { name: "done".to_owned(), id, ..Default::default() };
            outcomes.push(self.refusal.clone().unwrap_or(done));
        }
        v1::SubmitReply { index: self.commands.len() as u64, outcomes }
    }
}

fn decode<T: Message + Default>(bytes: &[u8]) -> T {
    T::decode(bytes).unwrap()
}

/// Returns the rows of one page. Pages are numbered from 1.
fn page<T>(rows: &[T], number: u32, size: u32) -> impl Iterator<Item = &T> {
    let size = (size as usize).min(PAGE_MAX);
    rows.iter().skip(number.saturating_sub(1) as usize * size).take(size)
}
