//! The `Accounts` service: balances, statements, holds, loans and the money supply.

use super::convert;
use crate::{history::HistoryError, shared::Shared};
use matrixai_proto::v1::{
    self, Account, GetAccountRequest, GetEconomyReply, GetEconomyRequest, GetStatementReply,
    GetStatementRequest, ListAccountsReply, ListAccountsRequest, ListHoldsReply, ListHoldsRequest,
    ListLoansReply, ListLoansRequest, Loan, accounts_server::Accounts,
};
use matrixai_protocol::calendar::day_of;
use matrixai_state::{
    Signer, State,
    access::{KeyStatus, MemberRow},
    ids::{AccountId, HoldId, Key},
};
use tonic::{Request, Response, Status};

/// The most loans in one reply that an account could accept.
const OFFERED_MAX: usize = 1_000;

/// The implementation of the `Accounts` gRPC service.
#[derive(Debug)]
pub(crate) struct AccountsService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Accounts for AccountsService {
    async fn get_account(
        &self,
        request: Request<GetAccountRequest>,
    ) -> Result<Response<Account>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        account(&state, &request.into_inner().account).map(Response::new)
    }

    async fn list_accounts(
        &self,
        request: Request<ListAccountsRequest>,
    ) -> Result<Response<ListAccountsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListAccountsRequest { after, limit } = request.into_inner();
        let limit = convert::limit(limit, convert::LIST_DEFAULT);
        let accounts = match convert::optional_id("after", &after)? {
            None => state.accounts().take(limit).map(|row| convert::account(&state, row)).collect(),
            Some(after) => state
                .accounts_after(AccountId(after))
                .take(limit)
                .map(|row| convert::account(&state, row))
                .collect(),
        };
        Ok(Response::new(ListAccountsReply {
            accounts,
            minted: state.minted().to_string(),
            burned: state.burned().to_string(),
            index: state.index(),
            now_ms: state.now_ms(),
        }))
    }

    async fn get_statement(
        &self,
        request: Request<GetStatementRequest>,
    ) -> Result<Response<GetStatementReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let GetStatementRequest { account, before, limit } = request.into_inner();
        let id = account_id(&state, &account)?;
        if state.account(id).is_none() {
            return Err(convert::unknown("account", &id));
        }
        let limit = convert::limit(limit, convert::LIST_DEFAULT);
        let statement = self.shared.history().statement(id, before, limit, state.index()).await;
        let statement = statement.map_err(|error| match error {
            HistoryError::Open { .. } => Status::internal(error.to_string()),
            HistoryError::Stopped | HistoryError::Unreadable | HistoryError::Behind { .. } => {
                Status::unavailable(error.to_string())
            }
        })?;
        let movements = statement.records.into_iter().map(convert::movement).collect();
        Ok(Response::new(GetStatementReply {
            movements,
            complete_from_index: statement.complete_from,
        }))
    }

    async fn list_holds(
        &self,
        request: Request<ListHoldsRequest>,
    ) -> Result<Response<ListHoldsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListHoldsRequest { account, after, limit } = request.into_inner();
        let id = account_id(&state, &account)?;
        if state.account(id).is_none() {
            return Err(convert::unknown("account", &id));
        }
        let after = convert::optional_id("after", &after)?.map(HoldId);
        let limit = convert::limit(limit, convert::LIST_DEFAULT);
        let holds = state.holds_of(id, after).take(limit).map(convert::hold).collect();
        Ok(Response::new(ListHoldsReply { holds }))
    }

    async fn list_loans(
        &self,
        request: Request<ListLoansRequest>,
    ) -> Result<Response<ListLoansReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let id = account_id(&state, &request.into_inner().account)?;
        if state.account(id).is_none() {
            return Err(convert::unknown("account", &id));
        }
        let lent =
            state.loans_of(id).map(|(user, row)| convert::loan(&state, id, user, row)).collect();
        let borrowed = state
            .borrowed_by(id)
            .map(|(owner, row)| convert::loan(&state, owner, id, row))
            .collect();
        let offered = state.loans_offered_to(id).take(OFFERED_MAX);
        let offered = offered.map(|(owner, row)| convert::loan(&state, owner, id, row)).collect();
        let lent_to_all = state
            .loan_to_all(id)
            .map(|row| Loan { user: Vec::new(), ..convert::loan(&state, id, id, row) });
        Ok(Response::new(ListLoansReply { lent, borrowed, lent_to_all, offered }))
    }

    async fn get_economy(
        &self,
        request: Request<GetEconomyRequest>,
    ) -> Result<Response<GetEconomyReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        Ok(Response::new(convert::economy(&state, &request.into_inner().reference)))
    }
}

/// Resolves an account that a request identifies by its id, by its current key or by a delegated key.
pub(super) fn account_id(state: &State, bytes: &[u8]) -> Result<AccountId, Status> {
    let Ok(key) = Key::try_from(bytes) else {
        return match bytes.try_into() {
            Ok(id) => Ok(AccountId(id)),
            Err(_) => Err(Status::invalid_argument(
                "account must be an id of 20 bytes or a key of 32 bytes",
            )),
        };
    };
    match state.key_role(&key) {
        Some(Signer::Account(id)) => Ok(id),
        Some(Signer::Machine(..) | Signer::Delegate(..) | Signer::Node(_)) | None => state
            .delegated_key(&key)
            .and_then(|_| state.account_of_key(&key))
            .ok_or_else(|| match state.knows_key(&key) {
                true => Status::not_found(matrixai_views::USED_KEY),
                false => Status::not_found("no account has this key"),
            }),
    }
}

/// Describes the account that an id or a key names. For a delegated key, the result also has the key's
/// status and its member.
pub(super) fn account(state: &State, named: &[u8]) -> Result<Account, Status> {
    let id = account_id(state, named)?;
    let row = state.account(id).ok_or_else(|| convert::unknown("account", &id))?;
    let (status, delegate) =
        match Key::try_from(named).ok().and_then(|key| state.delegated_key(&key)) {
            None => ("", None),
            Some(KeyStatus::Valid(member)) => ("valid", Some(member)),
            Some(KeyStatus::Expired(member)) => ("expired", Some(member)),
            Some(KeyStatus::Revoked) => ("revoked", None),
        };
    Ok(Account {
        key_status: status.to_owned(),
        member: delegate.map(|delegate| member(state, delegate)),
        ..convert::account(state, row)
    })
}

pub(super) fn known_account(state: &State, named: &[u8]) -> Result<AccountId, Status> {
    let id = account_id(state, named)?;
    state.account(id).map(|row| row.id).ok_or_else(|| convert::unknown("account", &id))
}

/// Converts a member to its protobuf form.
pub(super) fn member(state: &State, row: &MemberRow) -> v1::Member {
    let keys = row.keys.iter().map(|of| v1::DelegatedKey {
        key: of.key.into(),
        possession: of.possession.clone(),
        expires_ms: if of.expires_ms == u64::MAX { 0 } else { of.expires_ms },
    });
    let terms = &row.terms;
    v1::Member {
        name: row.name.clone(),
        terms: Some(v1::MemberTerms {
            role: terms.role.as_str().to_owned(),
            daily_budget: terms.daily_budget.to_string(),
            sellers: terms.sellers.iter().map(|id| id.0.into()).collect(),
            cores_max: terms.cores_max,
            gpus_max: terms.gpus_max,
            weight: terms.weight,
        }),
        keys: keys.collect(),
        sponsor: state.member(row.sponsor).map(|of| of.name.clone()).unwrap_or_default(),
        created_ms: row.created_ms,
        spent_today: row.spent_on(day_of(state.now_ms())).to_string(),
        available_today: state.available_today(row.number).to_string(),
    }
}
