//! The channels on which Sentinels publish their events.
//!
//! Sentinel clients act on these messages: after `+switch-master` they send their password to the
//! address in it. Every node is a Sentinel too, so only the node itself may publish them.

/// The events of Redis's and Valkey's Sentinels, without their sign.
const EVENTS: &str = "cmd-link-reconnection config-update-from convert-to-slave dup-sentinel \
    elected-leader failover-abort-master-timeout failover-abort-no-good-slave \
    failover-abort-not-elected failover-abort-slave-timeout failover-detected failover-end \
    failover-end-for-timeout failover-state-reconf-slaves failover-state-select-slave \
    failover-state-send-slaveof-noone failover-state-wait-promotion fix-slave-config monitor \
    new-epoch odown promoted-slave pubsub-link-reconnection reboot redirect-to-master \
    replica-reconf-done reset-master role-change script-child script-error script-timeout sdown \
    selected-slave sentinel sentinel-address-switch sentinel-address-update sentinel-invalid-addr \
    set slave slave-reconf-done slave-reconf-inprog slave-reconf-sent slave-reconf-sent-be \
    slave-reconf-sent-timeout switch-master tilt try-failover vote-for-leader";

/// Whether a channel has the name of such an event.
pub fn is_sentinel_channel(channel: &[u8]) -> bool {
    let [b'+' | b'-', name @ ..] = channel else {
        return false;
    };
    EVENTS.split(' ').any(|event| event.as_bytes() == name)
}
