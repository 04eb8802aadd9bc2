//! Polls one coordinator for its withdrawals, signatures and accounts.
//!
//! The client library reads from whichever coordinator answered last. The sender asks each one separately
//! instead, so that a dishonest one cannot hide anything.

use crate::{
    plan::{AccountId, LedgerView},
    round::Update,
};
use matrixai_client::{Client, rpc};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, reserve_client::ReserveClient};
use std::time::{Duration, Instant};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::{Status, transport::Channel};

const PAGE_ROWS: u32 = 1_000;
/// The most pages of withdrawals that a poll reads, which is more than a ledger keeps open.
const WITHDRAWAL_PAGES_MAX: usize = 70;
/// The most pages of accounts that a poll reads. The next poll continues after them.
const ACCOUNT_PAGES_MAX: usize = 20;
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// The last two accounts that a coordinator has listed.
///
/// A page starts with the last known account again. If it does not, the ledger has been restored from a backup
/// that lacks the account, and the listing starts over. Otherwise the cursor would stay behind for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cursor(Option<[AccountId; 2]>);

impl Cursor {
    pub(crate) fn after(&self) -> Vec<u8> {
        self.0.map_or_else(Vec::new, |[previous, _]| previous.to_vec())
    }

    /// Advances over a page, and returns whether further accounts may follow.
    pub(crate) fn advance(&mut self, page: &[AccountId], page_rows: usize) -> bool {
        if self.0.is_some_and(|[_, last]| page.first() != Some(&last)) {
            self.0 = None;
            return true;
        }
        self.0 = page.last_chunk().copied().or(self.0);
        page.len() >= page_rows
    }
}

/// Sends a coordinator's updates until the receiver is dropped.
pub(crate) async fn follow(
    client: Client,
    (address, channel): (String, Channel),
    interval: Duration,
    updates: mpsc::Sender<Result<Update, String>>,
) {
    let mut cursor = Cursor::default();
    // A place in the channel is reserved first, so that an update does not grow old while it waits for one.
    while let Ok(place) = updates.reserve().await {
        let started = Instant::now();
        let polled = timeout(POLL_TIMEOUT, poll(&client, &channel, cursor)).await;
        let late = |_| Err(Status::deadline_exceeded("the coordinator did not answer in time"));
        // Large replies are asked for less often, so that they do not occupy the coordinator.
        let pause = interval.max(started.elapsed().min(POLL_TIMEOUT / 3));
        place.send(match polled.unwrap_or_else(late) {
            Ok((update, advanced)) => {
                cursor = advanced;
                Ok(update)
            }
            Err(status) => Err(rpc::refused(&status).context(&address).message_with_hint()),
        });
        sleep(pause).await;
    }
}

async fn poll(
    client: &Client,
    channel: &Channel,
    mut cursor: Cursor,
) -> Result<(Update, Cursor), Status> {
    let mut reserve = ReserveClient::new(channel.clone());
    let mut view = LedgerView::default();
    for _ in 0..WITHDRAWAL_PAGES_MAX {
        let after_sequence = view.withdrawals.last().map_or(0, |last| last.sequence);
        let request =
            v1::ListWithdrawalsRequest { account: Vec::new(), after_sequence, limit: PAGE_ROWS };
        let page = reserve.list_withdrawals(client.read_request(request)).await?.into_inner();
        view.withdrawals.extend(page.withdrawals.into_iter().take(PAGE_ROWS as usize));
        if !page.more {
            break;
        }
    }
    let request = client.read_request(v1::ListNewcomersRequest {});
    let newcomers = reserve.list_newcomers(request).await?.into_inner().accounts;
    let newcomers = account_ids(newcomers.into_iter().take(v1::ListNewcomersReply::ACCOUNTS_MAX));

    let (mut accounts, mut has_all_accounts) = (Vec::new(), false);
    for _ in 0..ACCOUNT_PAGES_MAX {
        let request = v1::ListAccountsRequest { after: cursor.after(), limit: PAGE_ROWS };
        let mut service = AccountsClient::new(channel.clone());
        let page = service.list_accounts(client.read_request(request)).await?.into_inner().accounts;
        let page = account_ids(page.into_iter().take(PAGE_ROWS as usize).map(|row| row.id));
        has_all_accounts = !cursor.advance(&page, PAGE_ROWS as usize);
        accounts.extend(page);
        if has_all_accounts {
            break;
        }
    }
    // The halts are read last, so that they are at least as recent as everything else.
    let request = client.read_request(v1::GetReserveRequest {});
    view.reserve = reserve.get_reserve(request).await?.into_inner();
    Ok((Update { view, accounts, has_all_accounts, newcomers }, cursor))
}

fn account_ids(ids: impl Iterator<Item = Vec<u8>>) -> Vec<AccountId> {
    ids.filter_map(|id| id.try_into().ok()).collect()
}
