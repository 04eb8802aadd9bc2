//! The `Market` service: machines, their verified speeds, offers, orders and prices.

use super::{convert, forwarding};
use crate::{records::Reader, shared::Shared};
use matrixai_proto::v1::{
    CatalogEntry, ExplainMachineReply, ExplainMachineRequest, ExplainOfferReply,
    ExplainOfferRequest, ExplainOrderReply, ExplainOrderRequest, GetCatalogEntryRequest,
    GetPoolReply, GetPoolRequest, ListCatalogReply, ListCatalogRequest, ListMachinesReply,
    ListMachinesRequest, ListOffersReply, ListOffersRequest, ListOrdersReply, ListOrdersRequest,
    ListPoolsReply, ListPoolsRequest, ListTradesReply, ListTradesRequest, SearchOffersReply,
    SearchOffersRequest, SuggestPriceReply, SuggestPriceRequest, market_client::MarketClient,
    market_server::Market,
};
use matrixai_state::{
    State,
    ids::{AccountId, MachineId, OfferId, OrderId},
    market::{
        listing::{MarketSearch, PAGE_MAX, Ranking},
        query::Query,
    },
    pools::POOL_NAME_BYTES_MAX,
};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The default number of rows in one page of a paginated market listing.
const PAGE_DEFAULT: usize = 10;

/// The implementation of the `Market` gRPC service.
#[derive(Debug)]
pub(crate) struct MarketService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Market for MarketService {
    async fn search_offers(
        &self,
        request: Request<SearchOffersRequest>,
    ) -> Result<Response<SearchOffersReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let request = request.into_inner();
        let search = search(&request)?;
        // The search runs on a blocking thread, because a long query over 100,000 offers takes a
        // while.
        query_blocking(state, move |state| page(state, &search, &request)).await.map(Response::new)
    }

    async fn suggest_price(
        &self,
        request: Request<SuggestPriceRequest>,
    ) -> Result<Response<SuggestPriceReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let machine = MachineId(convert::id("machine", &request.into_inner().machine)?);
        if state.machine(machine).is_none() {
            return Err(convert::unknown("machine", &machine));
        }
        let suggestion =
            query_blocking(state, move |state| state.suggest(machine)).await?.ok_or_else(|| {
                Status::failed_precondition(format!(
                    "machine {machine} has no speed verified by other machines yet, and the price \
                     suggestion depends on it: wait until the machine has completed drilling \
                     (verified benchmarking) with others"
                ))
            })?;
        Ok(Response::new(convert::suggestion(&suggestion)))
    }

    async fn list_machines(
        &self,
        request: Request<ListMachinesRequest>,
    ) -> Result<Response<ListMachinesReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        query_blocking(state, move |state| convert::machine_page(state, request.get_ref()))
            .await?
            .map(Response::new)
    }

    async fn explain_machine(
        &self,
        request: Request<ExplainMachineRequest>,
    ) -> Result<Response<ExplainMachineReply>, Status> {
        let mut state = self.shared.view_for(request.metadata()).await?;
        let id = MachineId(convert::id("machine", &request.into_inner().machine)?);
        if state.machine_record(id).is_some() {
            let restore = move |reader: &Reader<'_>| {
                let mut copy = reader.view().clone();
                reader.restore_machine(&mut copy, id)?;
                Ok(Arc::new(copy))
            };
            state = self.shared.read_records(state, restore).await?;
        }
        let row = state.machine(id).ok_or_else(|| convert::unknown("machine", &id))?;
        let done_e6 = self.shared.live().progress(id).map(|task| task.done_e6);
        let mut reply = ExplainMachineReply { done_e6, ..convert::explained_machine(&state, row) };
        let report = self.shared.live().container_report(id);
        reply
            .sentences
            .extend(report.map(|report| format!("{}{report}", matrixai_pages::WORKER_REPORTS)));
        Ok(Response::new(reply))
    }

    async fn list_offers(
        &self,
        request: Request<ListOffersRequest>,
    ) -> Result<Response<ListOffersReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let list = move |reader: &Reader<'_>| convert::offer_list(reader, request.get_ref());
        self.shared.read_records(state, list).await.map(Response::new)
    }

    async fn list_trades(
        &self,
        request: Request<ListTradesRequest>,
    ) -> Result<Response<ListTradesReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListTradesRequest { limit, machine } = request.into_inner();
        let (machine, limit) = (
            convert::optional_id("machine", &machine)?,
            convert::limit(limit, convert::LIST_DEFAULT),
        );
        Ok(Response::new(ListTradesReply { trades: convert::trades(&state, machine, limit) }))
    }

    async fn list_orders(
        &self,
        request: Request<ListOrdersRequest>,
    ) -> Result<Response<ListOrdersReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let wanted = request.get_ref().clone();
        let list = move |reader: &Reader<'_>| convert::orders(reader, &wanted);
        let own = self.shared.read_records(Arc::clone(&state), list).await;
        let call = |to, request| async move { MarketClient::new(to).list_orders(request).await };
        forwarding::unless_records_are_missing((&self.shared, &state), (&request, own), call).await
    }

    async fn list_pools(
        &self,
        request: Request<ListPoolsRequest>,
    ) -> Result<Response<ListPoolsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let after = pool_name(request.into_inner().after)?;
        query_blocking(state, move |state| convert::pool_list(state, &after))
            .await
            .map(Response::new)
    }

    async fn get_pool(
        &self,
        request: Request<GetPoolRequest>,
    ) -> Result<Response<GetPoolReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let name = pool_name(request.into_inner().name)?;
        let row =
            state.pool(&name).ok_or_else(|| convert::unknown("pool", &name.escape_debug()))?;
        Ok(Response::new(convert::pool(&state, row)))
    }

    async fn list_catalog(
        &self,
        request: Request<ListCatalogRequest>,
    ) -> Result<Response<ListCatalogReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        convert::catalog_page(&state, request.get_ref()).map(Response::new)
    }

    async fn get_catalog_entry(
        &self,
        request: Request<GetCatalogEntryRequest>,
    ) -> Result<Response<CatalogEntry>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        convert::catalog_entry(&state, request.get_ref()).map(Response::new)
    }

    async fn explain_order(
        &self,
        request: Request<ExplainOrderRequest>,
    ) -> Result<Response<ExplainOrderReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let order = OrderId(convert::id("order", &request.into_inner().order)?);
        // The explanation runs on a blocking thread because it scans every open offer.
        let found = query_blocking(state, move |state| state.explain(order)).await?;
        let over = || {
            Status::not_found(format!(
                "there is no waiting order {order}: it has been filled (`order list` shows its \
                 agreements), cancelled, or has expired"
            ))
        };
        Ok(Response::new(convert::explanation(found.ok_or_else(over)?)))
    }

    async fn explain_offer(
        &self,
        request: Request<ExplainOfferRequest>,
    ) -> Result<Response<ExplainOfferReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let offer = OfferId(convert::id("offer", &request.into_inner().offer)?);
        // The explanation runs on a blocking thread because it scans up to 10,000 orders and all
        // machines.
        let found = query_blocking(state, move |state| state.outlook(offer)).await?;
        Ok(Response::new(convert::outlook(
            found.ok_or_else(|| convert::unknown("open offer", &offer))?,
        )))
    }
}

/// Checks the length of a pool's name in a request.
fn pool_name(name: String) -> Result<String, Status> {
    if name.len() > POOL_NAME_BYTES_MAX {
        let message = format!("a pool's name has at most {POOL_NAME_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(message));
    }
    Ok(name)
}

/// Runs a slow query on a blocking thread, so that it does not delay other requests.
pub(super) async fn query_blocking<T: Send + 'static>(
    state: Arc<State>,
    work: impl FnOnce(&State) -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(move || work(&state)).await;
    done.map_err(|error| Status::internal(format!("the query failed: {error}")))
}

fn search(request: &SearchOffersRequest) -> Result<MarketSearch, Status> {
    let query = Query::parse(&request.query)
        .map_err(|error| Status::invalid_argument(format!("query: {error}")))?;
    let ranking = match request.sort.as_str() {
        "" => Ranking::default(),
        name => Ranking::named(name).ok_or_else(|| {
            let all: Vec<&str> = Ranking::ALL.iter().map(|(name, _)| *name).collect();
            Status::invalid_argument(format!("sort: {name:?} is not one of {}", all.join(", ")))
        })?,
    };
    let gpus = usize::try_from(request.gpus).unwrap_or(usize::MAX);
    let buyer = convert::optional_id("buyer", &request.buyer)?.map(AccountId);
    Ok(MarketSearch {
        query,
        gpus,
        model: request.model.clone(),
        region: request.region.clone(),
        ranking,
        buyer,
    })
}

fn page(state: &State, search: &MarketSearch, request: &SearchOffersRequest) -> SearchOffersReply {
    let SearchOffersRequest { page, per_page, group_pools, .. } = *request;
    let machines = state.search(search);
    let total = machines.len();
    let found = match group_pools {
        true => state.group_pools(machines, search.ranking),
        false => machines.into_iter().map(Into::into).collect(),
    };
    let rows = convert::limit(per_page, PAGE_DEFAULT).min(PAGE_MAX);
    let skipped =
        usize::try_from(page.saturating_sub(1)).unwrap_or(usize::MAX).saturating_mul(rows);
    let mut listings: Vec<_> = found
        .iter()
        .skip(skipped)
        .take(rows)
        .map(|listed| convert::listing(state, listed))
        .collect();
    convert::fill_measured_times(
        state,
        listings.iter_mut().filter_map(|listing| listing.machine.as_mut()),
    );
    let rentals = state.machines().filter_map(|row| state.agreement(row.agreement?));
    let ends: Vec<u64> = rentals.map(|rental| rental.end_ms).collect();
    let count = |rows: usize| u32::try_from(rows).unwrap_or(u32::MAX);
    let free_ms = ends.iter().copied().min().unwrap_or(0);
    SearchOffersReply {
        listings,
        total: count(total),
        total_listings: Some(count(found.len())),
        rented: count(ends.len()),
        free_ms,
    }
}
