"""A cluster in service, with its proxy, application and consumers, and the checks that end every run."""

from clusters import until
from deployments import wait_ready

from .application import LOCK, Application
from .conditions import CACHE, LAG, PORTS, PROXY
from .consumer import BATCH_EVENTS, Consumers
from .deployment import Cluster, ProxyEndpoint, Site


class Scenario:
    def __init__(self, site: Site, topology: str, target_topology: str | None = None) -> None:
        self.site, self.topology, self.target_topology = site, topology, target_topology
        self.application = Application()
        self.proxy: ProxyEndpoint | None = None

    def begin(self, **options: object) -> Cluster:
        """Starts the first cluster, and returns once every condition is seen to hold."""
        cluster = Cluster(self.site, "db", self.topology, **options)
        cluster.prepare()
        cluster.impose_conditions()
        self.serve_from(cluster)
        if self.site.has(LAG):
            self.consumers.hold()
        cluster.nodes[0].outlast_idle_timeout()
        if self.site.has(LAG):
            products = self.application.products
            until(lambda: len(products) - len(self.consumers.delivered()) > 2 * BATCH_EVENTS, "a lagging consumer")
        return cluster

    def adopt(self, cluster: Cluster) -> None:
        """Gives the consumer and the proxy's configuration the addresses of a migration's target."""
        self.cluster = cluster
        self.consumers.move_to(cluster)
        if self.proxy:
            self.proxy.cluster = cluster

    def serve_from(self, cluster: Cluster) -> None:
        self.cluster, self.consumers = cluster, Consumers(cluster)
        if self.site.has(PROXY):
            self.proxy = ProxyEndpoint(cluster, f"{cluster.name}-proxy", {}).start()
            wait_ready(self.proxy)
        self.application.point_at(cluster.nodes, self.proxy)
        self.application.start()

    def destroy(self) -> None:
        """Ends all processes, once the consumers have proved to be intact."""
        self.application.stop()
        self.consumers.verify(self.application.products)
        self.consumers.stop()
        self.cluster.kill()
        if self.proxy:
            self.proxy.kill()

    def verify_data(self, cluster: Cluster) -> None:
        if cluster.has_regions:
            assert {node.ask("HOME", "OF", LOCK) for node in cluster.nodes} == {"us"}
        self.application.verify(cluster)

    def verify(self) -> None:
        self.application.await_progress()
        self.application.stop()
        self.consumers.verify(self.application.products)
        if self.site.has(CACHE):
            self.cluster.fill_cache()
        self.verify_data(self.cluster)
        self.cluster.run("scrub")
        for plain in (False, True) if self.site.has(PORTS) else (False,):
            status = self.cluster.await_health(plain)
            assert {it["name"]: it["state"] for it in status["changes-slots"]} == {"search": "ok", "stream": "ok"}
            length = 200 + plain
            self.cluster.run("config", "set", "slowlog-max-len", length, plain=plain)
            for node in self.cluster.nodes:
                assert node.ask("CONFIG", "GET", "slowlog-max-len") == {"slowlog-max-len": str(length)}
