"""Follows docs/operations/grow.md under load."""
from tests.harness.cluster import Broker
from tests.harness.grown_site import GrownSite
from tests.harness.http import Api
from tests.harness.load import Source
from tests.harness.site import Site
from tests.harness.stateful import PROGRAM, Results, differences, finish

PRINTED = "stream Count = In.aggregate(n: count()).where(n == 1)\n"  # Only `perun run` prints a stream without a sink.


def test_a_site_grows_to_three_machines_and_survives_the_loss_of_the_first(tmp_path):
    with GrownSite(tmp_path) as grown:
        broker = Broker(tmp_path).start()
        grown.callback(broker.stop)
        grown.shell(f"perun init site --broker 127.0.0.1:{broker.port}")
        program = (PROGRAM + PRINTED).replace("mq,", "plant,").replace('")\n', '", qos: 2)\n')
        (tmp_path / "site/windows.vpl").write_text(program)
        results = Results(broker.port, qos=2)
        with Site(tmp_path, "site") as site:
            source = Source(broker.port, ["in/0"]).start(50)
            grown.shell(grown.prepare)
            assert results.wait_distinct(3) and site.terminate() == 0
        grown.shell(grown.move)
        grown.start()
        assert "group site: up to date, running" in grown.shell(grown.check)
        assert Api(grown.api.url, tls=grown.api.tls).get("workers").status == 401
        grown.kill(1)
        assert results.wait_distinct(results.distinct() + 10)
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert not grown.has_lost_state()
