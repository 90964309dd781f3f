//! `state.json`: a host's keys and secrets, and its copy of the `membership` key. It is replaced atomically, and the
//! other files in `membership.dir` are derived from it.

use super::pki::{self, Signer};
use super::{MembershipError, Secrets, read};
use crate::cluster::membership::{Authority, Certificate, Enrolled, Membership, Phase, Rotated, Rotation};
use crate::reports::host::{HostReport, Order};
use crate::types::Wall;
use crate::types::digest::random_hex;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

type Result<T> = std::result::Result<T, MembershipError>;

pub const FILE: &str = "state.json";

/// Has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    pub scope: String,
    pub name: String,
    pub stage: Stage,
    /// `None` if the cluster has its own authority.
    pub own_files: Option<OwnFiles>,
    /// The private key, unless it is in `own_files`.
    pub key: Option<String>,
    pub secrets: Secrets,
    pub next: Option<Next>,
    pub membership: Membership,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// No agent has used these files, so `init` and `join` may write them again.
    Prepared,
    Started,
    Removed,
}

/// The operator's certificate files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

/// What a rotation will put in place.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Next {
    /// [`Rotation::id`].
    rotation: String,
    pub key: Option<String>,
    pub secrets: Secrets,
}

impl State {
    /// `None` if the directory has no state.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        let file = dir.join(FILE);
        if file.try_exists().is_ok_and(|exists| !exists) {
            return Ok(None);
        }
        // The parser's message could quote a secret.
        let invalid = |_| MembershipError::Invalid(format!("{} is damaged; restore it from a backup", file.display()));
        serde_json::from_str(&read(&file)?).map(Some).map_err(invalid)
    }

    /// Like [`State::load`], for a directory that must have one.
    pub fn require(dir: &Path) -> Result<Self> {
        let missing = || MembershipError::File(format!("{} is missing; restore it", dir.join(FILE).display()));
        Self::load(dir)?.ok_or_else(missing)
    }

    pub fn entry(&self) -> Result<&Enrolled> {
        let missing = || MembershipError::Invalid(format!("{} is not in the list of members", self.name));
        self.membership.members.get(&self.name).ok_or_else(missing)
    }

    /// The operator's certificate as it is now, if its key is in place too.
    pub fn own_certificate(&self) -> Result<Option<Certificate>> {
        let Some(files) = &self.own_files else { return Ok(None) };
        let certificate = pki::describe(&read(&files.cert)?)?;
        Ok(pki::fits(&read(&files.key)?, &certificate.pem).then_some(certificate))
    }

    /// What the rules need to know about these files.
    pub fn report(&self) -> Result<HostReport> {
        let installed = &self.entry()?.certificate;
        Ok(HostReport {
            name: self.name.clone(),
            address: Some(self.entry()?.address.clone()),
            cluster_id: self.membership.id.clone(),
            key: installed.key.clone(),
            saved: self.membership.version,
            rotation: self.membership.rotation.as_ref().map(|rotation| rotation.id.clone()),
            next_key: self.next_public_key()?,
            own_certificate: self.own_certificate()?.or(self.own_files.as_ref().map(|_| installed.clone())),
            ..HostReport::default()
        })
    }

    /// The state for this version of the key.
    pub fn follow(&self, membership: &Membership, now: Wall) -> Result<Self> {
        let membership = Membership { revision: None, tokens: Vec::new(), ..membership.clone() };
        let mut state = Self { membership, ..self.clone() };
        if let Some(offered) = state.membership.members.get_mut(&self.name) {
            keep_working(self.entry()?, offered, now)?;
        }
        let Some(rotation) = state.membership.rotation.clone() else { return Ok(state) };
        let is_known = self.next.as_ref().is_some_and(|next| next.rotation == rotation.id);
        match rotation.phase {
            Phase::Distribute if !is_known => {
                let key = (rotation.what != Rotated::Passwords).then(pki::new_key).transpose()?;
                let secrets = state.entry()?.sealed.as_deref().map(|sealed| self.unseal(sealed)).transpose()?;
                state.next =
                    Some(Next { rotation: rotation.id, key, secrets: secrets.unwrap_or(self.secrets.clone()) });
            }
            Phase::Retire if let Some(next) = state.next.take_if(|_| is_known) => {
                (state.key, state.secrets) = (next.key.or(self.key.clone()), next.secrets);
            }
            _ => {}
        }
        Ok(state)
    }

    /// The public key that this member has created for the rotation that is under way.
    pub fn next_public_key(&self) -> Result<Option<String>> {
        let is_current = |next: &&Next| self.membership.rotation.as_ref().is_some_and(|it| it.id == next.rotation);
        self.next.as_ref().filter(is_current).and_then(|next| next.key.as_deref()).map(pki::public_key).transpose()
    }

    fn unseal(&self, sealed: &str) -> Result<Secrets> {
        let key = match &self.own_files {
            Some(files) => read(&files.key)?,
            None => self.key.clone().unwrap_or_default(),
        };
        let invalid =
            |_| MembershipError::Invalid("the new secrets are not encrypted for this member's key".to_owned());
        serde_json::from_slice(&pki::unseal(&key, sealed)?).map_err(invalid)
    }

    pub fn signer(&self, authority: &Authority) -> Result<Signer> {
        let all = std::iter::once(&self.secrets).chain(self.next.as_ref().map(|next| &next.secrets));
        Signer::new(authority, all.filter_map(|secrets| secrets.authority_key.as_ref()))
    }

    /// Issues a member's certificate for its current or its new key, and enters it.
    pub fn issue(&self, membership: &mut Membership, name: &str, is_next: bool, now: Wall) -> Result<()> {
        let new = membership.rotation.as_ref().and_then(|rotation| rotation.authority.as_ref()).filter(|_| is_next);
        let (Some(authority), Some(entry)) = (new.or(membership.authority.as_ref()), membership.members.get(name))
        else {
            return Ok(());
        };
        let key = entry.next_key.as_ref().filter(|_| is_next).unwrap_or(&entry.certificate.pem);
        let now = pki::renewal_time(&entry.certificate, now);
        let certificate = self.signer(authority)?.issue(name, key, membership.names_for(entry), now)?;
        let entry = match is_next {
            true => Enrolled { next_certificate: Some(certificate), ..entry.clone() },
            false => Enrolled { certificate, ..entry.clone() },
        };
        membership.members.insert(name.to_owned(), entry);
        Ok(())
    }

    /// The next version of the key, with these certificates.
    pub fn issue_all(&self, membership: &Membership, orders: &[Order], now: Wall) -> Result<Membership> {
        let mut next = membership.next_version();
        orders.iter().try_for_each(|order| self.issue(&mut next, &order.member, order.is_next, now))?;
        Ok(next)
    }

    /// Renews a certificate that has expired or is not valid yet, because the embedded store would not accept it.
    pub fn renew_expired(&mut self, now: Wall) -> Result<()> {
        if !pki::is_valid(&self.entry()?.certificate, now) && self.secrets.authority_key.is_some() {
            let mut membership = self.membership.clone();
            self.issue(&mut membership, &self.name, false, now)?;
            self.membership = membership;
        }
        Ok(())
    }

    /// The key in the first phase of a rotation, with the new secrets sealed for each server.
    pub fn begin_rotation(&self, membership: &Membership, what: Rotated, now: Wall) -> Result<Membership> {
        let (secrets, authority) = match (what, &membership.authority) {
            (Rotated::Passwords, _) => (self.secrets.with_new_passwords()?, None),
            (Rotated::Authority, Some(old)) => {
                let (authority, key) = pki::new_authority(&self.scope, Some(&self.signer(old)?), now)?;
                (Secrets { authority_key: Some(key), ..self.secrets.clone() }, Some(authority))
            }
            _ => (self.secrets.clone(), None),
        };
        let message = serde_json::to_vec(&secrets).map_err(|error| MembershipError::Invalid(error.to_string()))?;
        let mut next = membership.next_version();
        for member in next.members.values_mut().filter(|member| !member.is_witness()) {
            member.sealed = Some(pki::seal(&member.certificate.pem, &message)?);
        }
        // `doctor` warns of an unfinished rotation from here on. A host that is removed during it knows the new secrets.
        match what {
            Rotated::Passwords => next.exposed_passwords.clear(),
            Rotated::Authority => next.exposed_authority.clear(),
            Rotated::Certificates => {}
        }
        next.rotation = Some(Rotation { id: random_hex::<8>()?, what, phase: Phase::Distribute, authority });
        Ok(next)
    }
}

/// Changes a host's entry from the DCS so that no working certificate is replaced by one that does not work here.
fn keep_working(installed: &Enrolled, offered: &mut Enrolled, now: Wall) -> Result<()> {
    // After a move, the host knows its address better than the DCS.
    if installed.certificates().any(|it| it.key == offered.certificate.key) {
        offered.address.clone_from(&installed.address);
    }
    let works = |it: &Certificate| pki::is_valid(it, now) && it.names.contains(&installed.address);
    for old in installed.certificates().filter(|old| works(old)) {
        for new in std::iter::once(&mut offered.certificate).chain(&mut offered.next_certificate) {
            if new.key == old.key && !works(new) {
                *new = old.clone();
            }
        }
    }
    // The rotation waits for this host.
    if offered.next_certificate.as_ref().is_some_and(|next| pki::is_premature(&next.pem, now)) {
        let reason = "the new certificate is not valid yet; check the clocks of this host and of the leader";
        return Err(MembershipError::Invalid(reason.to_owned()));
    }
    Ok(())
}
