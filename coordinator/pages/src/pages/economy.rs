//! The economy: where all money came from, and where it went.

use crate::{
    frame::{Page, Section},
    html::html,
    money,
    parts::{card, facts, figures, halves, heading, stack},
    problem::Result,
    site::ask,
    units::{self, mai},
    visit::Visit,
};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, cluster_client::ClusterClient};

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let all = ask!(visit.site, AccountsClient.get_economy, v1::GetEconomyRequest::default())?;
    let policy = ask!(visit.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?;
    let share = |basis_points: u32| units::percent(basis_points.into(), 10_000);
    let there = money::units(&all.minted).saturating_sub(money::units(&all.burned));
    let origins = facts(&[
        ("Test money", &mai(&all.from_faucet)),
        ("Emitted", &mai(&all.emitted)),
        ("Issued by the admins", &format!("{}, of which {} were redeemed", mai(&all.issued), mai(&all.redeemed))),
        ("The next epoch emits", &mai(&all.next_emission)),
    ]);
    let budgets = facts(&[
        ("Treasury", &mai(&all.treasury)),
        (
            "Rewards for blocks",
            &html(
                "<a href=\"/blocks\">{} a day</a>; {} of each emission",
                &[&mai(&all.daily_block_rewards), &share(all.block_bp)],
            ),
        ),
        ("Subsidies of work", &format!("{}; {} of each emission", mai(&all.subsidy), share(all.subsidy_bp))),
        ("Rewards for drilling", &format!("{}; {} of each emission", mai(&all.campaigns), share(all.campaign_bp))),
    ]);
    let content = stack([
        heading(
            "Economy",
            &"Every MAI is accounted for: what was made, less what was burned, is what all accounts hold.",
        ),
        figures(&[
            (
                "In all accounts",
                &mai(&there.to_string()),
                &format!("{} made, {} burned", mai(&all.minted), mai(&all.burned)),
            ),
            (
                "Fee",
                &share(policy.fee_bp),
                &format!("on top of what a buyer pays; {} of it is burned", share(all.burn_bp)),
            ),
            ("Deposit", &mai(&policy.stake), &"for each machine that is offered"),
            ("Time for disputes", &units::seconds(all.dispute_s), &"before rent is paid out"),
        ]),
        halves(&card("origins", "Where it came from", &origins), &card("budgets", "The network's own", &budgets)),
    ]);
    Ok(Page::new(Section::Network, "Economy", content))
}
