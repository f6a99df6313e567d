//! Finds the addresses of this machine, and the address on which a member of a cluster listens.
//!
//! A member's address is `host:port`, and the host may be a name. A node of Flotilla and a replica
//! of `flotilla-raft-host` ask here for the IP address to bind, unless their settings give one.
//! The lookups block, so no event loop calls this crate. Its API changes freely.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

/// Resolves `host:port`; returns no addresses if the name is unknown.
pub fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().map_or_default(Iterator::collect)
}

/// Whether an IP address belongs to this machine: the kernel binds only such addresses.
pub fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Whether `host:port` resolves, and only to loopback addresses.
pub fn is_loopback(address: &str) -> bool {
    let found = resolve(address);
    !found.is_empty() && found.iter().all(|it| it.ip().is_loopback())
}

/// Returns the IP address on which the node at `address` listens, in a cluster with `others`.
///
/// A host name may later resolve to another address, and many systems map their own name to a
/// loopback address. So a node with a name listens on all addresses, unless all names of its
/// cluster resolve to loopback addresses.
pub fn listening_ip(address: &str, others: &[String]) -> IpAddr {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip();
    }
    // IPv4 addresses sort before IPv6 addresses, so a name with both prefers IPv4.
    match resolve(address).iter().map(SocketAddr::ip).min() {
        Some(ip) if ip.is_loopback() && others.iter().all(|other| is_loopback(other)) => ip,
        _ => wildcard_ip(address),
    }
}

/// Returns the unspecified IP address that covers all addresses of `host:port`.
pub fn wildcard_ip(address: &str) -> IpAddr {
    let own: Vec<_> = resolve(address).iter().map(SocketAddr::ip).collect();
    wildcard(&own, is_local(Ipv6Addr::UNSPECIFIED.into()))
}

/// The address that covers all of a name's addresses (`own`). A listener on `::` takes IPv4 too.
/// `has_ipv6` is whether this machine can listen there.
fn wildcard(own: &[IpAddr], has_ipv6: bool) -> IpAddr {
    let is_outer_ipv6 = |ip: &IpAddr| ip.is_ipv6() && !ip.is_loopback();
    let is_only_ipv6 = own.iter().min().is_some_and(IpAddr::is_ipv6);
    if is_only_ipv6 || (has_ipv6 && own.iter().any(is_outer_ipv6)) {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_served_on_all_addresses_unless_the_cluster_is_local() {
        let ip = |own, other: &str| listening_ip(own, &[other.to_owned()]).to_string();
        assert_eq!(ip("127.0.0.2:1", "127.0.0.1:2"), "127.0.0.2");
        assert_eq!(ip("localhost:1", "localhost:2"), "127.0.0.1");
        assert_eq!(ip("localhost:1", "192.0.2.1:2"), "0.0.0.0");
    }

    #[test]
    fn a_name_with_both_families_is_served_on_both() {
        let both = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse().expect("an address"));
        assert_eq!(wildcard(&both, true).to_string(), "::");
        assert_eq!(wildcard(&both, false).to_string(), "0.0.0.0");
        assert_eq!(wildcard(&both[..1], true).to_string(), "0.0.0.0");
    }
}
