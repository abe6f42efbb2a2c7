//! Finds the address at which other nodes reach a node that listens on all addresses and has no `advertise`.
//!
//! The first rule that fits decides:
//!
//! 1. A seed is this node itself: the others know it by that address.
//! 2. The address from which this machine would send to a seed.
//! 3. All seeds are loopback addresses, and not by a name that means something else elsewhere: loopback.
//! 4. The address of the only network interface.
//! 5. A seed has no address yet: ask again, for [`PATIENCE`] at most.
//! 6. The address of the interface with the default route.
//!
//! Nothing is sent but the lookups of names. The address is found once: a node whose address changes must start again.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::{Duration, Instant};

use crate::ConfigError;

/// How long a machine with several networks waits until the name of a seed shows which one is meant.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// What the machine knows of its networks at one moment.
#[derive(Debug, Default)]
struct Networks {
    /// The addresses of the interfaces that are up, with the name of each interface.
    interfaces: Vec<(String, IpAddr)>,
    /// The interface with the default route.
    default: Option<String>,
    seeds: Vec<SeedRoutes>,
}

/// The ways to one seed.
#[derive(Debug)]
struct SeedRoutes {
    /// Whether it is written as an address or as `localhost`. Debian gives a machine's own name a loopback address.
    is_literal: bool,
    /// Each address of the seed, and the local address that reaches it. Empty while its name has none.
    routes: Vec<(IpAddr, IpAddr)>,
}

/// An address, and the rule that chose it.
#[derive(Debug, PartialEq, Eq)]
struct OwnAddress {
    ip: IpAddr,
    why: &'static str,
}

/// The address to advertise for `listen`, which is unspecified and has a port.
///
/// # Errors
/// The machine has no such address, or several and nothing to choose by.
pub(super) fn find(listen: SocketAddr, seeds: &[String]) -> Result<SocketAddr, ConfigError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let networks = Networks::look(listen.ip(), seeds).map_err(|error| {
            ConfigError::new("advertise", format!("the addresses of this machine cannot be listed: {error}"))
                .with_hint(HINT)
        })?;
        if let Some(OwnAddress { ip, why }) = networks.choose(listen.ip(), Instant::now() < deadline)? {
            let advertise = SocketAddr::new(ip, listen.port());
            tracing::info!(%advertise, why, "other nodes get this address (choose another: `advertise`)");
            return Ok(advertise);
        }
        std::thread::sleep(PAUSE);
    }
}

const HINT: &str = "set `advertise` to the address at which other nodes reach this one, or set `peer_listen` to it";

impl Networks {
    fn look(listen: IpAddr, seeds: &[String]) -> io::Result<Networks> {
        let routes = |seed: &String| SeedRoutes {
            is_literal: seed.parse::<SocketAddr>().is_ok() || seed.starts_with("localhost:"),
            routes: (seed.to_socket_addrs().into_iter().flatten())
                .filter_map(|to| Some((to.ip().to_canonical(), source(listen, to).ok()?)))
                .collect(),
        };
        // Some sandboxes list no interfaces, but know their routes.
        let seeds: Vec<SeedRoutes> = seeds.iter().map(routes).collect();
        let listed = match if_addrs::get_if_addrs() {
            Err(_) if seeds.iter().any(|seed| !seed.routes.is_empty()) => Vec::new(),
            listed => listed?,
        };
        // The interface of a container that has just started may not count as running yet.
        let has_running = listed.iter().any(|interface| interface.is_oper_up() && is_for_others(interface.ip()));
        let up = listed.into_iter().filter(|interface| interface.is_oper_up() || !has_running);
        let table = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
        let interfaces = up.map(|interface| (interface.name.clone(), interface.ip())).collect();
        Ok(Networks { interfaces, default: default_interface(&table), seeds })
    }

    /// Applies the rules. `None`: ask again, which only happens if the node `may_wait`.
    fn choose(&self, listen: IpAddr, may_wait: bool) -> Result<Option<OwnAddress>, ConfigError> {
        let found = |ip, why| Ok(Some(OwnAddress { ip, why }));
        let routes = || self.seeds.iter().flat_map(|seed| &seed.routes);
        let outward = || routes().filter(|(_, from)| is_for_others(*from));
        if let Some((_, own)) = outward().find(|(to, from)| to == from) {
            return found(*own, "a seed names this node by it");
        }
        if let Some((_, from)) = outward().next() {
            return found(*from, "it reaches a seed");
        }
        let is_local = |seed: &SeedRoutes| seed.is_literal && seed.routes.iter().any(|(to, _)| to.is_loopback());
        if let Some((_, from)) = routes().next().filter(|_| self.seeds.iter().all(is_local)) {
            return found(*from, "all seeds are on this machine");
        }

        // A socket on `[::]` takes IPv4 too, but whoever chose it prefers IPv6.
        let of_family = |is_v6: bool| -> Vec<&(String, IpAddr)> {
            self.interfaces.iter().filter(|(_, ip)| is_for_others(*ip) && ip.is_ipv6() == is_v6).collect()
        };
        let own = Some(of_family(listen.is_ipv6())).filter(|own| !own.is_empty()).unwrap_or_else(|| of_family(false));
        if let Some((_, ip)) = own.first().filter(|(first, _)| own.iter().all(|(name, _)| name == first)) {
            return found(*ip, "it is on the only network of this machine");
        }
        if may_wait && self.seeds.iter().any(|seed| seed.routes.is_empty()) {
            return Ok(None);
        }
        if let Some((_, ip)) = own.iter().find(|(name, _)| Some(name) == self.default.as_ref()) {
            return found(*ip, "it has the default route");
        }
        let all: Vec<String> = own.iter().map(|(name, ip)| format!("{ip} ({name})")).collect();
        let problem = match all.is_empty() {
            true => format!("this node listens on {listen}, but the machine has no address that others can reach"),
            false => format!("this node listens on {listen}, and no seed shows which is meant: {}", all.join(", ")),
        };
        Err(ConfigError::new("advertise", problem).with_hint(HINT))
    }
}

/// Whether the address means this machine on other machines, too.
fn is_for_others(ip: IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !ip.is_loopback() && !ip.is_unspecified() && !is_link_local
}

/// The local address from which a socket on `listen` would send to `to`. Connecting a UDP socket sends nothing.
fn source(listen: IpAddr, to: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((listen, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip().to_canonical())
}

/// The interface of the best default route in a table like Linux's `/proc/net/route`.
fn default_interface(table: &str) -> Option<String> {
    let default = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, "00000000", _, _, _, _, metric, "00000000", ..] => Some((metric.parse::<u32>().ok()?, name.to_owned())),
        _ => None,
    };
    table.lines().filter_map(default).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn seed(is_literal: bool, routes: &[(&str, &str)]) -> SeedRoutes {
        SeedRoutes { is_literal, routes: routes.iter().map(|(to, from)| (ip(to), ip(from))).collect() }
    }

    fn machine(interfaces: &[(&str, &str)], default: Option<&str>, seeds: Vec<SeedRoutes>) -> Networks {
        let all = [("lo", "127.0.0.1"), ("lo", "::1")].iter().chain(interfaces);
        let interfaces = all.map(|(name, own)| ((*name).to_owned(), ip(own))).collect();
        Networks { interfaces, default: default.map(str::to_owned), seeds }
    }

    fn chosen(networks: &Networks, listen: &str, may_wait: bool) -> Option<String> {
        networks.choose(ip(listen), may_wait).unwrap().map(|own| own.ip.to_string())
    }

    const TWO: &[(&str, &str)] = &[("eth0", "10.0.0.5"), ("eth1", "10.1.0.5")];

    #[test]
    fn the_seeds_choose_among_several_networks() {
        let own_name = || seed(false, &[("127.0.1.1", "127.0.0.1")]);
        let other = || seed(false, &[("10.1.0.6", "10.1.0.5")]);
        let loopback = || seed(true, &[("127.0.0.1", "127.0.0.1")]);
        for (seeds, expected) in [
            (vec![other()], "10.1.0.5"),
            (vec![own_name(), seed(false, &[]), other()], "10.1.0.5"),
            (vec![seed(false, &[("10.9.0.1", "10.0.0.5"), ("10.1.0.5", "10.1.0.5")])], "10.1.0.5"),
            (vec![loopback(), other()], "10.1.0.5"),
            (vec![loopback(), loopback()], "127.0.0.1"),
            (vec![own_name()], "10.0.0.5"),
            (vec![], "10.0.0.5"),
        ] {
            let networks = machine(TWO, Some("eth0"), seeds);
            assert_eq!(chosen(&networks, "0.0.0.0", true).as_deref(), Some(expected), "{networks:?}");
        }
    }

    #[test]
    fn only_a_machine_with_a_choice_waits_for_the_name_of_a_seed() {
        let late = || vec![seed(true, &[("127.0.0.1", "127.0.0.1")]), seed(false, &[])];
        assert_eq!(chosen(&machine(&TWO[1..], None, late()), "0.0.0.0", true).unwrap(), "10.1.0.5");
        assert_eq!(chosen(&machine(TWO, Some("eth1"), late()), "0.0.0.0", true), None);
        assert_eq!(chosen(&machine(TWO, Some("eth1"), late()), "0.0.0.0", false).unwrap(), "10.1.0.5");
    }

    #[test]
    fn the_address_fits_the_socket_and_is_not_link_local() {
        let both = machine(&[("eth0", "fe80::5"), ("eth0", "10.0.0.5"), ("eth0", "fd00::5")], None, vec![]);
        assert_eq!(chosen(&both, "0.0.0.0", true).unwrap(), "10.0.0.5");
        assert_eq!(chosen(&both, "::", true).unwrap(), "fd00::5");
        let old = machine(&[("eth0", "fe80::5"), ("eth0", "10.0.0.5")], None, vec![]);
        assert_eq!(chosen(&old, "::", true).unwrap(), "10.0.0.5");
    }

    #[test]
    fn without_an_address_or_a_reason_to_choose_one_the_error_says_so() {
        for (interfaces, words) in [
            (&[("eth0", "fd00::5")][..], "no address that others can reach"),
            (TWO, "10.0.0.5 (eth0), 10.1.0.5 (eth1)"),
        ] {
            let error = machine(interfaces, None, vec![]).choose(ip("0.0.0.0"), true).unwrap_err();
            assert!(error.setting == "advertise" && error.problem.contains(words) && error.hint.is_some(), "{error}");
        }
    }

    #[test]
    fn the_default_route_with_the_lowest_metric_counts() {
        let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                     docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
                     tun0\t00000000\t0100080A\t0003\t0\t0\t0\t00000080\t0\t0\t0\n\
                     eth0\t00000000\t0100000A\t0003\t0\t0\t600\t00000000\t0\t0\t0\n\
                     eth1\t00000000\t0100010A\t0003\t0\t0\t100\t00000000\t0\t0\t0\n";
        assert_eq!(default_interface(table).as_deref(), Some("eth1"));
        assert_eq!(default_interface(""), None);
    }

    #[test]
    fn asking_for_the_way_to_a_seed_sends_it_nothing() {
        let seed = UdpSocket::bind("127.0.0.1:0").unwrap();
        let at = seed.local_addr().unwrap();
        assert_eq!(find("0.0.0.0:7".parse().unwrap(), &[at.to_string()]).unwrap().to_string(), "127.0.0.1:7");
        seed.send_to(b"first", at).unwrap();
        assert_eq!(seed.recv_from(&mut [0; 16]).unwrap(), (5, at));
    }
}
