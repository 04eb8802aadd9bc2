//! Prints the names of all failed jobs of an account, newest first.
//!
//! Usage: `cargo run -p matrixai-client --example failed_jobs -- ADDRESSES ACCOUNT_ID`

use matrixai_client::{Client, jobs::JobSearch};
use std::{
    env,
    error::Error,
    io::{self, Write as _},
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [addresses, account] = args.as_slice() else {
        return Err("usage: failed_jobs ADDRESSES ACCOUNT_ID".into());
    };
    let (client, account) =
        (Client::builder(addresses.split(',')).connect().await?, hex::decode(account)?);
    let mut search = JobSearch::owned_by(&account);
    (search.state, search.limit) = ("failed".to_owned(), Some(100));
    loop {
        let page = client.search_jobs(&search).await?;
        for job in &page.jobs {
            writeln!(io::stdout(), "{}", job.name)?;
        }
        let Some(next) = page.next else { break };
        search.cursor = next;
    }
    Ok(())
}
