//! Resolves a relay's host name with the operating system, like every other name in MatrixAI. The
//! default resolver of iroh would fall back to public name servers.

use futures::future::BoxFuture;
use iroh::dns::{BoxIter, DnsError, Resolver, TxtRecordData};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

type Lookup<T> = BoxFuture<'static, Result<BoxIter<T>, DnsError>>;

#[derive(Debug, Clone, Copy)]
pub(crate) struct SystemResolver;

impl Resolver for SystemResolver {
    fn lookup_ipv4(&self, host: String) -> Lookup<Ipv4Addr> {
        lookup(host, |address| if let IpAddr::V4(address) = address { Some(address) } else { None })
    }

    fn lookup_ipv6(&self, host: String) -> Lookup<Ipv6Addr> {
        lookup(host, |address| if let IpAddr::V6(address) = address { Some(address) } else { None })
    }

    fn lookup_txt(&self, _: String) -> Lookup<TxtRecordData> {
        Box::pin(async { Ok(Box::new(std::iter::empty()) as BoxIter<TxtRecordData>) })
    }

    fn clear_cache(&self) {}

    fn reset(&self) -> Box<dyn Resolver> {
        Box::new(Self)
    }
}

/// Returns the host's addresses of one family, which are none if the name is unknown.
fn lookup<T: Send + 'static>(host: String, of_family: fn(IpAddr) -> Option<T>) -> Lookup<T> {
    Box::pin(async move {
        let found = tokio::net::lookup_host((host, 0)).await.into_iter().flatten();
        let found: Vec<T> = found.filter_map(|address| of_family(address.ip())).collect();
        Ok(Box::new(found.into_iter()) as BoxIter<T>)
    })
}
