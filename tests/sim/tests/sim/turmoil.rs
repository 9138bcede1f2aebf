//! A bug of the simulated network, which the simulator avoids.

use std::time::Duration;

use turmoil::{Builder, net::TcpListener, net::TcpStream};

/// turmoil 0.7.2 draws a message's latency between a link's minimum and maximum. `set_link_latency` sets both, so a
/// lower maximum set later gives a negative range. The simulator only sets the maximum. If this test fails, the library
/// was fixed.
#[test]
fn turmoil_panics_where_the_greatest_latency_is_below_the_least() {
    let lived = std::panic::catch_unwind(|| {
        let mut sim = Builder::new().build();
        sim.host("server", || async {
            let listener = TcpListener::bind(("0.0.0.0", 1)).await?;
            loop {
                let _connection = listener.accept().await?;
            }
        });
        sim.client("client", async {
            let _connection = TcpStream::connect(("server", 1)).await?;
            Ok(())
        });
        sim.set_link_latency("client", "server", Duration::from_millis(100));
        sim.set_link_max_message_latency("client", "server", Duration::from_millis(10));
        sim.run().is_ok()
    });
    assert!(!matches!(lived, Ok(true)), "turmoil is mended");
}
