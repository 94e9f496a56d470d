use crate::command::test_client::TestClient;

#[test]
fn only_a_stored_result_has_events() {
    TestClient::new().assert_events(&[
        ("RPUSH l 2 1", "new:l rpush:l"),
        ("SORT l", ""),
        ("SORT l STORE d", "new:d sortstore:d"),
        ("SORT l LIMIT 0 0 STORE d", "del:d"),
    ]);
}

#[test]
fn text_is_compared_bytewise_and_ties_keep_their_order() {
    let mut client = TestClient::new();
    client.run("RPUSH l a B _");
    assert_eq!(client.strings("SORT l ALPHA"), ["B", "_", "a"]);
    assert_eq!(client.strings("SORT l BY w* ALPHA DESC"), ["a", "B", "_"]);
}

#[test]
fn outputs_count_against_the_result_limit() {
    let mut client = TestClient::new();
    client.fill("RPUSH l", 1500, |n| n.to_string());
    client.assert_too_large(&format!("SORT l {} STORE l", "GET # ".repeat(1500)));
}
