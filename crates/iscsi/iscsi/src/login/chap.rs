//! The security stage: the choice of a method, and one-way and mutual CHAP (RFC 7143, 12.1.3, and RFC 1994).

use crate::config::{Account, Secret};
use crate::policy::LoginStatus::{AuthenticationFailed, TargetError};
use crate::policy::{Identity, Policy, Refusal};
use crate::text::{Exchange, Pairs, format_binary, parse_binary, parse_number};
use sha2::Digest;
use subtle::ConstantTimeEq;

const CHALLENGE_MAX: usize = 1024;

/// The values of CHAP_A.
#[derive(Clone, Copy, Debug)]
pub(super) enum Algorithm {
    Md5 = 5,
    Sha1 = 6,
    Sha256 = 7,
}

impl Algorithm {
    fn parse(value: &str) -> Option<Algorithm> {
        [Algorithm::Md5, Algorithm::Sha1, Algorithm::Sha256]
            .into_iter()
            .find(|a| parse_number(value) == Some(*a as u32))
    }

    /// In bytes. A challenge is as long as the digest.
    fn size(self) -> usize {
        match self {
            Algorithm::Md5 => 16,
            Algorithm::Sha1 => 20,
            Algorithm::Sha256 => 32,
        }
    }

    fn response(self, identifier: u8, secret: &Secret, challenge: &[u8]) -> Vec<u8> {
        let message = [&[identifier], secret.expose(), challenge].concat();
        match self {
            Algorithm::Md5 => md5::Md5::digest(message).to_vec(),
            Algorithm::Sha1 => sha1::Sha1::digest(message).to_vec(),
            Algorithm::Sha256 => sha2::Sha256::digest(message).to_vec(),
        }
    }
}

pub(super) struct Challenge {
    algorithm: Algorithm,
    identifier: u8,
    value: Vec<u8>,
}

pub(super) enum Authentication {
    Unstarted,
    AwaitingAlgorithm,
    AwaitingResponse(Challenge),
    Finished,
}

impl Authentication {
    pub fn is_in_progress(&self) -> bool {
        matches!(self, Authentication::AwaitingAlgorithm | Authentication::AwaitingResponse(_))
    }

    /// Answers the security keys of a request. Sets the identity's account when the initiator has authenticated.
    pub fn advance(
        &mut self,
        pairs: &Pairs,
        text: &mut Exchange,
        identity: &mut Identity,
        policy: &Policy,
    ) -> Result<(), Refusal> {
        let out_of_order = || AuthenticationFailed.because("the authentication keys are out of order");
        if let Some(methods) = pairs.get("AuthMethod") {
            let Authentication::Unstarted = self else { return Err(out_of_order()) };
            *self = choose_method(methods, text, identity, policy)?;
        }
        if ["CHAP_N", "CHAP_R", "CHAP_I", "CHAP_C"].iter().any(|key| pairs.get(key).is_some()) {
            let Authentication::AwaitingResponse(challenge) = self else { return Err(out_of_order()) };
            challenge.verify(pairs, identity, policy)?;
            // Only an authenticated initiator gets a response, so the target is no oracle for guessing its secret.
            challenge.authenticate_target(pairs, text, policy)?;
            *self = Authentication::Finished;
        }
        if let Some(algorithms) = pairs.get("CHAP_A") {
            let Authentication::AwaitingAlgorithm = self else { return Err(out_of_order()) };
            *self = Authentication::AwaitingResponse(Challenge::issue(algorithms, text)?);
        }
        Ok(())
    }
}

fn secret_of(account: &Account) -> Result<&Secret, Refusal> {
    account
        .secret
        .as_ref()
        .ok_or_else(|| TargetError.because("this host has a client-only key, and lacks the CHAP secrets"))
}

fn choose_method(
    offered: &str,
    text: &mut Exchange,
    identity: &Identity,
    policy: &Policy,
) -> Result<Authentication, Refusal> {
    for method in offered.split(',') {
        let next = match method {
            "CHAP" if policy.target.requires_chap() => Authentication::AwaitingAlgorithm,
            "None" if !policy.requires_chap(identity) => Authentication::Finished,
            _ => continue,
        };
        text.reply("AuthMethod", method);
        return Ok(next);
    }
    Err(AuthenticationFailed.because(if policy.target.requires_chap() {
        "the target requires CHAP; give the initiator the user name and secret of an account"
    } else {
        "the initiator insists on authentication, but the target has no CHAP account"
    }))
}

impl Challenge {
    fn issue(algorithms: &str, text: &mut Exchange) -> Result<Challenge, Refusal> {
        let algorithm = algorithms.split(',').find_map(Algorithm::parse);
        let algorithm = algorithm
            .ok_or_else(|| AuthenticationFailed.because("the initiator offers none of MD5, SHA-1 and SHA-256"))?;
        let mut value = vec![0; 1 + algorithm.size()];
        getrandom::fill(&mut value).map_err(|e| TargetError.because(format!("cannot get random bytes: {e}")))?;
        let identifier = value.remove(0);
        text.reply("CHAP_A", algorithm as u8);
        text.reply("CHAP_I", identifier);
        text.reply("CHAP_C", format_binary(&value));
        Ok(Challenge { algorithm, identifier, value })
    }

    fn verify(&self, pairs: &Pairs, identity: &mut Identity, policy: &Policy) -> Result<(), Refusal> {
        let (Some(user), Some(response)) = (pairs.get("CHAP_N"), pairs.get("CHAP_R").and_then(parse_binary)) else {
            return Err(AuthenticationFailed.because("CHAP_N or CHAP_R is missing or malformed"));
        };
        // An unknown name stays out of the log, because it may be a secret in the wrong field.
        let account = policy.target.account(user);
        let account =
            account.ok_or_else(|| AuthenticationFailed.because("the target has no CHAP account of that name"))?;
        if !bool::from(self.algorithm.response(self.identifier, secret_of(account)?, &self.value).ct_eq(&response)) {
            return Err(AuthenticationFailed.because(format!("wrong secret for the CHAP account {user:?}")));
        }
        identity.account = Some(account.clone());
        Ok(())
    }

    fn authenticate_target(&self, pairs: &Pairs, text: &mut Exchange, policy: &Policy) -> Result<(), Refusal> {
        let (identifier, challenge) = match (pairs.get("CHAP_I"), pairs.get("CHAP_C")) {
            (None, None) => return Ok(()),
            (identifier, challenge) => (
                identifier.and_then(parse_number).and_then(|number| u8::try_from(number).ok()),
                challenge.and_then(parse_binary).filter(|bytes| (1..=CHALLENGE_MAX).contains(&bytes.len())),
            ),
        };
        let (Some(identifier), Some(challenge)) = (identifier, challenge) else {
            return Err(AuthenticationFailed.because("CHAP_I or CHAP_C is missing or malformed"));
        };
        if challenge == self.value {
            return Err(AuthenticationFailed.because("the initiator reflected the target's own CHAP challenge"));
        }
        let account = policy.target.target_account().ok_or_else(|| {
            AuthenticationFailed.because("the initiator asks for mutual CHAP, but the target has no account of its own")
        })?;
        text.reply("CHAP_N", &account.user);
        text.reply("CHAP_R", format_binary(&self.algorithm.response(identifier, secret_of(account)?, &challenge)));
        Ok(())
    }
}
