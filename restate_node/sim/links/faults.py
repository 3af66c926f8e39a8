"""Lasting faults of the network that leave a majority of the hosts connected."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import permutations
from random import Random
from typing import Final

from restate_node.runtime.simulated.links import FirewallRule, LinkOptions
from restate_node.runtime.simulated.network import SimNetwork

WRONG_MTU: Final = LinkOptions(packet_bytes_max=1_400)
JUMBO_FRAMES_LOST: Final = LinkOptions(packet_bytes_max=8_900)
HARMLESS: Final = {
    "packet loss": LinkOptions(loss_probability=0.05),
    "distance": LinkOptions(delay_seconds_min=0.04),
    "saturation": LinkOptions(0.15, 0.1, 0.6, bytes_per_second=16_000, loss_probability=0.01),
}
"""The links that are poor, but work. A transfer leaves the other connections of its link a long
queue and a small share."""
_HARMFUL: Final = (*FirewallRule, FirewallRule.DROP, WRONG_MTU, JUMBO_FRAMES_LOST)


@dataclass(frozen=True, slots=True)
class NetworkFault:
    """A cluster, and what happens to some of its links."""

    hosts: tuple[str, ...]
    links: tuple[tuple[str, str], ...]
    """The affected links, each from the machine that connects or sends, to its peer."""
    effect: FirewallRule | LinkOptions
    seconds: float = 45.0
    members: Mapping[str, tuple[str, int]] = field(default_factory=dict[str, tuple[str, int]])
    """The machines whose nodes are further members, as in `WorldOptions`."""
    restarted: str | None = None
    """This host restarts when the fault begins."""
    flaps: tuple[float, float] | None = None
    """If the fault comes and goes: for how many seconds it is present, and for how many absent."""
    reverted: str | None = None
    """The disk of this host is reverted when the fault begins. Its node must not serve again."""

    def __str__(self) -> str:
        if self.reverted is not None:
            return f"{len(self.hosts)} hosts, the disk of {self.reverted} is reverted"
        links = ",".join(f"{source}>{target}" for source, target in self.links)
        restart = f", {self.restarted} restarts" if self.restarted else ""
        return f"{len(self.hosts)} hosts, {self._name()} on {links}{restart}"

    @property
    def is_harmless(self) -> bool:
        return self.effect in HARMLESS.values()

    def begin(self, network: SimNetwork) -> None:
        """Apply the fault until `network.heal`."""
        for source, target in self.links:
            if isinstance(self.effect, FirewallRule):
                network.block(source, target, self.effect)
            else:
                network.shape(source, target, self.effect, both_ways=False)

    def _name(self) -> str:
        if isinstance(self.effect, FirewallRule):
            return self.effect.value
        names = (name for name, options in HARMLESS.items() if options == self.effect)
        return next(names, f"an MTU of {self.effect.packet_bytes_max}")


def plan_fault(rng: Random) -> NetworkFault:
    """Any fault, in a cluster of three or five hosts."""
    hosts = host_names(rng.choice((3, 3, 5)))
    has_members = len(hosts) == 3 and rng.random() < 0.25
    members = {f"{host}b": (host, 2) for host in hosts if has_members}
    links = choose_links(rng, hosts, members)
    if rng.random() < 0.15:
        return NetworkFault(hosts, links, rng.choice(list(HARMLESS.values())), 120, members)
    if not members and rng.random() < 0.1:
        return NetworkFault(hosts, (), FirewallRule.DROP, reverted=rng.choice(hosts))
    effect, seconds = rng.choice(_HARMFUL), rng.choice((45, 45, 90))
    restarts = effect is FirewallRule.DROP_NEW or rng.random() < 0.2
    return NetworkFault(
        hosts, links, effect, seconds, members, rng.choice(hosts) if restarts else None
    )


def host_names(count: int) -> tuple[str, ...]:
    return tuple(f"n{number}" for number in range(1, count + 1))


def choose_links(
    rng: Random, hosts: tuple[str, ...], members: Mapping[str, tuple[str, int]]
) -> tuple[tuple[str, str], ...]:
    """Choose at least one link to break, leaving a majority of the hosts fully connected.

    Links within a host are never chosen.
    """
    majority = set(rng.sample(hosts, len(hosts) // 2 + 1))
    pairs = [pair for pair in permutations(hosts, 2) if not majority.issuperset(pair)]
    chosen = rng.sample(pairs, rng.randint(1, len(pairs)))
    host_of = {host: host for host in hosts} | {name: host for name, (host, _) in members.items()}
    return tuple(
        (source, target)
        for source, target in permutations(host_of, 2)
        if (host_of[source], host_of[target]) in chosen
    )
