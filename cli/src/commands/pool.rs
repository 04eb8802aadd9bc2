//! The `pool` subcommands, with which many owners sell their machines together.

use super::{CliContext, market::display::reliability_text};
use crate::{args::PoolCommand, output};
use matrixai_client::{
    Result, duration,
    format::{self, count, short_id},
    ids::IdKind,
    money::{parse_mai, wire_mai},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_views::{self as views, fee_percent};

pub(crate) async fn run(context: &CliContext, subcommand: PoolCommand) -> Result<()> {
    match subcommand {
        PoolCommand::Create { name, price, fee, admit, max_s } => {
            let text =
                format!("created; owners add machines with `matrixai pool join {name} MACHINE`");
            let create = v1::CreatePool {
                name,
                price_per_hour: parse_mai(&price)?.to_string(),
                fee_bp: fee,
                admission: admit.unwrap_or_default(),
                duration_max_s: max_s,
            };
            context.submit(Kind::CreatePool(create), &text).await
        }
        PoolCommand::Update { name, price, fee, admit } => {
            let price_per_hour = minor_units(price)?.unwrap_or_default();
            let update = v1::UpdatePool { name, price_per_hour, fee_bp: fee, admission: admit };
            let text = "updated; running rentals and jobs keep their price and fee";
            context.submit(Kind::UpdatePool(update), text).await
        }
        PoolCommand::Join { name, machine, min_price, max_fee } => {
            join(context, name, &machine, minor_units(min_price)?, max_fee).await
        }
        PoolCommand::Leave { machine } => {
            let machine = context.resolve_id(IdKind::Machine, &machine).await?;
            let text = "the machine has left the pool and is no longer offered; a running rental \
                        continues";
            context.submit(Kind::LeavePool(v1::LeavePool { machine }), text).await
        }
        PoolCommand::List => list(context).await,
        PoolCommand::Show { name } => show(context, &name).await,
    }
}

fn minor_units(mai: Option<String>) -> Result<Option<String>> {
    mai.map(|mai| Ok(parse_mai(&mai)?.to_string())).transpose()
}

async fn join(
    context: &CliContext,
    name: String,
    machine: &str,
    price_min: Option<String>,
    fee_max_bp: Option<u32>,
) -> Result<()> {
    let pool = context.client().await?.pool(&name).await?.pool.unwrap_or_default();
    let text = format!(
        "the machine is offered through {name} at {} MAI an hour, with a fee of {}\noffer",
        wire_mai(&pool.price_per_hour),
        fee_percent(pool.fee_bp)
    );
    let join = v1::JoinPool {
        name,
        machine: context.resolve_id(IdKind::Machine, machine).await?,
        price_min: price_min.unwrap_or(pool.price_per_hour),
        fee_max_bp: fee_max_bp.unwrap_or(pool.fee_bp),
    };
    context.submit(Kind::JoinPool(join), &text).await
}

async fn list(context: &CliContext) -> Result<()> {
    let pools = context.client().await?.list_pools().await?;
    let row = |pool: &v1::Pool| {
        vec![
            pool.name.clone(),
            wire_mai(&pool.price_per_hour),
            format!("{} of {}", pool.free, pool.machines),
            format::speed(pool.ops_per_s),
            reliability_text(pool.reliability),
            fee_percent(pool.fee_bp),
        ]
    };
    output::show(context.format, &views::list(&pools, views::pool).into(), || {
        let columns = ["pool", "MAI/h", "free machines", "speed", "reliability", "fee"];
        output::table(&columns, &pools.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}

async fn show(context: &CliContext, name: &str) -> Result<()> {
    let v1::GetPoolReply { pool, members } = context.client().await?.pool(name).await?;
    let pool = pool.unwrap_or_default();
    let mut value = views::pool(&pool);
    value["members"] = views::list(&members, views::pool_member).into();
    output::show(context.format, &value, || {
        let columns = ["machine", "owner", "status", "min price", "max fee", "income", "fees"];
        let rows: Vec<_> = members.iter().map(member_row).collect();
        format!("{}\n\n{}", summary(&pool), output::table(&columns, &rows))
    });
    Ok(())
}

fn summary(pool: &v1::Pool) -> String {
    let admission = if pool.admission.is_empty() { "any machine" } else { &pool.admission };
    let (cores, ram) = (count(pool.cores, "core"), format::bytes(pool.ram_bytes));
    let (income, fees) = (wire_mai(&pool.income), wire_mai(&pool.fees));
    let lines = [
        ("pool", pool.name.clone()),
        ("operator", hex::encode(&pool.operator)),
        ("price", format!("{} MAI an hour for each machine", wire_mai(&pool.price_per_hour))),
        ("rentals", format!("up to {}", duration::format_exact(pool.duration_max_s))),
        ("fee", fee_percent(pool.fee_bp)),
        ("admission", admission.to_owned()),
        ("machines", format!("{}, {} online, {} free", pool.machines, pool.online, pool.free)),
        ("capacity", format!("{}; claimed: {cores}, {ram}", format::speed(pool.ops_per_s))),
        ("reliability", reliability_text(pool.reliability)),
        ("income", format!("{income} MAI, including {fees} MAI in fees")),
    ];
    lines.map(|(label, text)| format!("{label:12} {}", output::one_line(&text))).join("\n")
}

fn member_row(member: &v1::PoolMember) -> Vec<String> {
    let machine = member.machine.clone().unwrap_or_default();
    vec![
        short_id(&machine.id),
        short_id(&machine.owner),
        machine.status,
        wire_mai(&member.price_min),
        fee_percent(member.fee_max_bp),
        wire_mai(&member.income),
        wire_mai(&member.fees),
    ]
}
