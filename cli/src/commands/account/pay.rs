//! `account pay`: many payments in one signed message, executed atomically.

use crate::{commands::CliContext, output};
use matrixai_client::{
    Error, Result, convert,
    money::{mai, parse_mai},
    rpc::{LINKED_REFUSED, refusal},
    text,
};
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;
use std::path::Path;

/// One payment, parsed from one line of the payments file.
#[derive(Debug, PartialEq)]
struct Payment {
    line: usize,
    to: Vec<u8>,
    amount: u128,
    memo: String,
}

pub(super) async fn run(context: &CliContext, file: &Path, open: bool) -> Result<()> {
    let path = file.display();
    let text = text::read(file, text::TEXT_FILE_BYTES_MAX)?;
    let payments = parse_payments(&text).map_err(|error| error.context(&path))?;
    let commands = payments.iter().map(|payment| {
        let Payment { to, amount, memo, .. } = payment;
        Kind::Transfer(v1::Transfer {
            to: to.clone(),
            amount: amount.to_string(),
            memo: memo.clone(),
            open,
        })
    });
    let (client, signer) = (context.client().await?, context.signer()?);
    let outcomes = client.submit_linked(&signer, commands.collect()).await?;
    if let Some(at) =
        outcomes.iter().position(|outcome| outcome.code != 0 && outcome.name != LINKED_REFUSED)
    {
        let line = payments.get(at).map_or(0, |payment| payment.line);
        let reason = outcomes
            .get(at)
            .map(|outcome| refusal(outcome).message_with_hint())
            .unwrap_or_default();
        return Err(Error::refused(format!("{path}:{line}: {reason}; nothing was paid")));
    }
    let total = mai(payments.iter().map(|payment| payment.amount).sum());
    let value = json!({ "result": "done", "payments": payments.len(), "total": total });
    output::show(context.format, &value, || {
        format!("{} payments, {total} MAI in total", payments.len())
    });
    Ok(())
}

/// Parses the payments in a file's text.
fn parse_payments(text: &str) -> Result<Vec<Payment>> {
    let mut payments = Vec::new();
    let mut total = 0_u128;
    for (line, text) in (1..).zip(text.lines()) {
        let text = text.trim();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let at = |error: Error| Error::usage(format!("line {line}: {error:#}"));
        let mut fields = text.splitn(3, ',').map(str::trim);
        let (Some(to), Some(amount)) = (fields.next(), fields.next()) else {
            return Err(at(Error::usage(
                "expected an account id, an amount in MAI and an optional memo, separated by \
                 commas",
            )));
        };
        let (to, amount) = (convert::id(to).map_err(at)?, parse_mai(amount).map_err(at)?);
        total = total
            .checked_add(amount)
            .ok_or_else(|| at(Error::usage("the total amount is too large")))?;
        payments.push(Payment {
            line,
            to,
            amount,
            memo: fields.next().unwrap_or_default().to_owned(),
        });
    }
    if payments.is_empty() {
        return Err(Error::usage("the file contains no payments"));
    }
    Ok(payments)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_account_amount_and_memo() {
        let to = "ab".repeat(20);
        let text = format!("# salaries\n\n{to},1.5\n {to} , 2 , May, and June\r\n");
        let payment = |line, amount, memo: &str| Payment {
            line,
            to: vec![0xab; 20],
            amount,
            memo: memo.to_owned(),
        };
        assert_eq!(
            parse_payments(&text).unwrap(),
            [payment(3, 1_500_000_000, ""), payment(4, 2_000_000_000, "May, and June")]
        );
    }

    #[test]
    fn an_invalid_line_is_reported_by_number() {
        let to = "ab".repeat(20);
        for (text, expected) in [
            (format!("{to},1\n{to}"), "line 2: expected an account id"),
            (format!("{to},1\n\n{to},x"), "line 3: `x` is not an amount"),
            ("abc,1".to_owned(), "line 1: "),
            ("# nothing".to_owned(), "the file contains no payments"),
            (
                format!("{to},{max}\n{to},{max}\n", max = u128::MAX / 1_000_000_000 / 2 + 1),
                "line 2: the total amount is too large",
            ),
        ] {
            let error = parse_payments(&text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
