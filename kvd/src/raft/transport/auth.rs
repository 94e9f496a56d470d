//! Authentication of peers by the cluster secret.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use super::keyring::Keyring;
use crate::env::Random;

/// Proves knowledge of the cluster secret without revealing it.
pub trait Auth: Send + Sync {
    /// A fresh nonce.
    fn nonce(&self) -> Vec<u8>;

    /// The proof over a handshake transcript.
    fn prove(&self, said: &[u8]) -> Vec<u8>;

    /// Whether `proof` is a valid proof over `said`.
    fn verify(&self, said: &[u8], proof: &[u8]) -> bool;

    /// The secrets to choose from, if there can be several.
    #[doc(hidden)]
    fn keyring(&self) -> Option<&Keyring> {
        None
    }
}

/// No authentication: every peer reaches the gate.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoAuth;

impl Auth for NoAuth {
    fn nonce(&self) -> Vec<u8> {
        Vec::new()
    }

    fn prove(&self, _said: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn verify(&self, _said: &[u8], proof: &[u8]) -> bool {
        // Refuse a peer that has a secret, since it would wrongly assume that the secret was
        // checked.
        proof.is_empty()
    }
}

/// HMAC-SHA-256 with a shared secret.
pub struct Secret {
    mac: Hmac<Sha256>,
    random: Random,
}

impl Secret {
    /// Uses `secret`, of any length; nonces come from `random`.
    pub fn new(secret: &[u8], random: Random) -> Self {
        let mac = Hmac::new_from_slice(secret).expect("HMAC takes a key of any length");
        Secret { mac, random }
    }
}

impl Auth for Secret {
    fn nonce(&self) -> Vec<u8> {
        (0..4)
            .flat_map(|_| self.random.next().to_le_bytes())
            .collect()
    }

    fn prove(&self, said: &[u8]) -> Vec<u8> {
        let mac = self.mac.clone().chain_update(said);
        mac.finalize().into_bytes().to_vec()
    }

    fn verify(&self, said: &[u8], proof: &[u8]) -> bool {
        let mac = self.mac.clone().chain_update(said);
        mac.verify_slice(proof).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test case 2 of RFC 4231.
    #[test]
    fn proofs_are_hmac_sha_256() {
        let secret = Secret::new(b"Jefe", Random::from_seed(1));
        let message = b"what do ya want for nothing?";
        let proof = secret.prove(message);
        let expected = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(kvd_core::hex::text(&proof), expected);
        assert!(secret.verify(message, &proof) && !secret.verify(message, &proof[..31]));
    }
}
