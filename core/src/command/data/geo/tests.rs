use crate::command::test_client::TestClient;

#[test]
fn events_come_in_the_order_of_redis() {
    TestClient::new().assert_events(&[
        ("GEOADD g 1 1 a", "new:g zadd:g"),
        ("GEOADD g 1 1 a", ""),
        ("GEORADIUS g 1 1 1 km", ""),
        ("GEORADIUS g 1 1 1 km STORE d", "new:d georadiusstore:d"),
        (
            "GEOSEARCHSTORE d g FROMMEMBER a BYBOX 1 1 m",
            "geosearchstore:d",
        ),
        ("GEORADIUS g 9 9 1 km STORE d", "del:d"),
    ]);
}

#[test]
fn searches_cross_the_antimeridian_and_the_poles() {
    let mut client = TestClient::new();
    client.run("GEOADD g 179.9 0 east 180 0 on -179.9 0 west 10 84 near -170 85.05112878 far");
    assert_eq!(
        client.strings("GEORADIUSBYMEMBER g west 30 km ASC"),
        ["west", "on", "east"]
    );
    assert_eq!(
        client.strings("GEORADIUSBYMEMBER g near 1300 km ASC"),
        ["near", "far"]
    );
}

#[test]
fn any_score_has_a_position() {
    let mut client = TestClient::new();
    for score in ["-inf", "-1", "0.5", "1e19", "inf"] {
        client.run(&format!("ZADD g {score} a"));
        for line in [
            "GEOPOS g a",
            "GEOHASH g a",
            "GEORADIUSBYMEMBER g a inf km STOREDIST d",
            "GEOSEARCH g FROMMEMBER a BYBOX inf 0 m",
        ] {
            assert!(!client.run(line).is_error(), "{score}: {line}");
        }
    }
}
