//! The account page of a visitor without an account. In a backed network, a pay-in can precede the account, and must
//! do so if the network requires a minimum balance.

use super::{keys, reserve};
use crate::{
    components::{card, collapsible, heading, stack},
    html::html,
    layout::{Page, Section},
    problem::Result,
    request_context::{RequestContext, optional},
    site::ask,
};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, cluster_client::ClusterClient};
use matrixai_protocol::{ids, money};
use matrixai_views::mai;

pub(super) async fn page(context: &RequestContext) -> Result<Page> {
    let mut sign_up = keys::sign_up_page(context);
    let Some(backing) = &context.genesis.backing else { return Ok(sign_up) };
    let minimum =
        ask!(context.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?.minimum_balance;
    let needs_money = money::units(&minimum) > 0;
    let requirement =
        format!("An account of this network must keep a balance of {} MAI.", mai(&minimum));
    let key: Option<&[u8; 32]> = context.key.as_deref().and_then(|key| key.try_into().ok());
    let Some((cluster, key)) = context.status.cluster_id.as_slice().try_into().ok().zip(key) else {
        if needs_money {
            // The wallet looks for this element, and then does not try to open the account.
            sign_up.content.push(html(
                "<p class=\"notice\" id=\"pay-in-first\">{} Once you have a key, this page shows \
                 where to pay in.</p>",
                &[&requirement],
            ));
        }
        return Ok(sign_up);
    };
    let account = ids::account_id(cluster, key).to_vec();
    let request = v1::GetAccountRequest { account: account.clone() };
    let existing = optional(ask!(context.site, AccountsClient.get_account, request))?;
    let request = v1::GetAccountRequest { account: key.to_vec() };
    let is_used = match ask!(context.site, AccountsClient.get_account, request) {
        Err(status) if status.message() == matrixai_views::USED_KEY => true,
        found => optional(found)?.is_some(),
    };
    // If another key has replaced this one, a payment would go to an account that the visitor cannot use.
    if is_used || existing.as_ref().is_some_and(|row| !row.key.is_empty()) {
        return Ok(sign_up);
    }
    let pay_in = reserve::pay_in(context, backing, &account).await?.content;
    let (title, lead, form) = match existing {
        Some(row) => {
            let lead = format!("{} MAI have arrived for your key.", mai(&row.balance));
            let form = keys::open_form(&context.query.next("/account"));
            ("Open your account", lead, Some(card("new", "Your account", &form)))
        }
        None if needs_money => {
            let lead = format!("{requirement} You can open yours when your pay-in has arrived.");
            ("Pay in first", lead, None)
        }
        None => {
            sign_up.content.push(pay_in);
            return Ok(sign_up);
        }
    };
    let sign_out = (context.site.agent.is_none())
        .then(|| collapsible("forget", "Sign out of this browser", &keys::sign_out_form()));
    // Each refresh also reminds the coordinator of this newcomer, so that a transaction sender learns the address.
    let is_waiting = form.is_none();
    let content = stack([
        heading(title, &lead),
        form.unwrap_or_default(),
        pay_in,
        sign_out.unwrap_or_default(),
    ]);
    Ok(Page::new(Section::Account, title, content).refresh_often(is_waiting))
}
