//! The JSON API's routes for a backed network.

use super::api::{id_of, respond};
use crate::shared::Shared;
use actix_web::{
    HttpResponse,
    web::{Data, Path, Query},
};
use matrixai_chain::pay_in_address_of;
use matrixai_state::ids::AccountId;
use matrixai_views as views;
use serde::Deserialize;
use serde_json::json;

/// The number of withdrawals in a response.
const ROWS: u32 = 100;

/// The query parameters that select open withdrawals.
#[derive(Debug, Deserialize)]
pub(super) struct Selection {
    /// An account's id in hexadecimal; absent for all accounts.
    account: Option<String>,
    /// The `sequence` of the last withdrawal on the previous page.
    after: Option<u64>,
}

/// Serves `GET /api/reserve`: the solvency, the halts and the signers.
pub(super) async fn status(shared: Data<Shared>) -> HttpResponse {
    refusal(&shared)
        .unwrap_or_else(|| respond(&shared, |state| Some(views::reserve(&state.reserve_reply()?))))
}

/// Serves `GET /api/withdrawals`: the 100 oldest open withdrawals that the parameters select.
pub(super) async fn withdrawals(shared: Data<Shared>, selection: Query<Selection>) -> HttpResponse {
    refusal(&shared).unwrap_or_else(|| {
        respond(&shared, |state| {
            let account = match &selection.account {
                Some(id) => Some(AccountId(id_of(id)?)),
                None => None,
            };
            let page = state.withdrawals_reply(account, selection.after.unwrap_or(0), ROWS)?;
            Some(views::withdrawals(&page, &state.backing()?.to_wire()))
        })
    })
}

/// Serves `GET /api/pay-in/ACCOUNT`: an account's pay-in address and its pending tokens.
pub(super) async fn pay_in(shared: Data<Shared>, id: Path<String>) -> HttpResponse {
    if let Some(response) = refusal(&shared) {
        return response;
    }
    let pending = match shared.stale_view().ok().zip(id_of(&id)) {
        Some((state, id)) => Some((id, shared.chain().pending_pay_in(&state, AccountId(id)).await)),
        None => None,
    };
    respond(&shared, |state| {
        let ((account, pending), backing) = (pending?, state.backing()?.to_wire());
        let address = pay_in_address_of(&backing, &account)?;
        Some(views::pay_in(&backing, &account, &address.0, &pending))
    })
}

/// Returns the response for a network that is not backed.
fn refusal(shared: &Shared) -> Option<HttpResponse> {
    let error = json!({ "error": "this network is not backed by a token" });
    let is_unbacked = shared.genesis().is_ok_and(|genesis| genesis.backing.is_none());
    is_unbacked.then(|| HttpResponse::NotFound().json(error))
}
