//! Finds a commit among the downloaded objects, and checks its signature.

use crate::listing::Listing;
use crate::objects::Objects;
use crate::remote::Head;
use crate::selection::Selection;
use crate::signers::AllowedSigners;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::{CommitRef, CommitRefIter, Kind, TagRef, TagRefIter};

/// A commit with its selected files.
#[derive(Clone)]
pub struct Commit {
    /// The full ID.
    pub id: String,
    /// The first line of the message.
    pub subject: String,
    /// The files, serialized in the format that [`crate::check_out`] reads.
    pub files: Bytes,
    /// What another fetch of this commit need not download again. Empty if `files` has the whole commit.
    pub packs: Bytes,
}

/// A commit that has the expected ID and any required signature.
pub(crate) struct VerifiedCommit {
    pub tree: ObjectId,
    id: ObjectId,
    subject: String,
}

impl VerifiedCommit {
    /// Reads the commit of `head`. With `signers`, one of them must have signed it or its tag.
    pub fn read(objects: &Objects, head: &Head, signers: Option<&AllowedSigners>) -> Result<Self> {
        let mut id = ObjectId::from_hex(head.object.as_bytes())?;
        let tag = objects.read(id, Kind::Tag).ok();
        while let Ok(tag) = objects.read(id, Kind::Tag) {
            id = TagRef::from_bytes(&tag, Sha1)?.target();
        }
        ensure!(id == ObjectId::from_hex(head.commit.as_bytes())?, "the server sent the wrong commit");
        let data = objects.read(id, Kind::Commit)?;
        let commit = CommitRef::from_bytes(&data, Sha1)?;
        let author = format!("{:.200}", commit.author.to_string().split_inclusive('>').next().unwrap_or(""));
        if let Some(signers) = signers {
            let verified = verify_commit(&data, signers).or_else(|error| match &tag {
                Some(tag) => verify_tag(tag, &head.reference, signers)
                    .with_context(|| format!("{error:#}, and its tag is not accepted either")),
                None => Err(error),
            });
            verified.with_context(|| format!("commit {id} by {author} is rejected by --signed-by"))?;
        }
        let subject = commit.message_summary().to_string().chars().take(200).collect();
        Ok(Self { tree: commit.tree(), id, subject })
    }

    pub fn with_files(self, listing: Listing, objects: &Objects, selection: &Selection) -> Result<Commit> {
        let (files, has_placeholders) = listing.finish(objects, selection)?;
        let packs = if has_placeholders { objects.encode() } else { Bytes::new() };
        Ok(Commit { id: self.id.to_string(), subject: self.subject, files: files.into(), packs })
    }
}

impl std::fmt::Debug for Commit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commit").field("id", &self.id).finish_non_exhaustive()
    }
}

fn verify_commit(data: &[u8], signers: &AllowedSigners) -> Result<()> {
    let (signature, signed) = CommitRefIter::signature(data, Sha1)?.context("the commit is not signed")?;
    signers.verify(&signature, &signed.to_bstring())
}

fn verify_tag(data: &[u8], reference: &str, signers: &AllowedSigners) -> Result<()> {
    let (signature, signed) = TagRefIter::signature(data).context("the tag is not signed")?;
    // The signed tag name must match the ref, or anyone who can push could republish an old release as the highest
    // version.
    let name = TagRef::from_bytes(data, Sha1)?.name;
    ensure!(reference == format!("refs/tags/{name}"), "the tag was signed under the name {name}");
    signers.verify(signature.data, &signed.to_bstring())
}
