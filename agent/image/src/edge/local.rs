//! Images in local files: an OCI layout directory, an OCI archive, or the output of `docker save`.
//!
//! Archives are read in place and never extracted as a whole.

mod upload;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use oci_spec::image::Descriptor;
use stoa_manifests::codec;
use tar::Archive;

use super::origin::{LayerOrigin, ResolvedImage, verify_digest};
use crate::digest::Digest;
use crate::edge::fetch::decompress::{HEADER_BYTES_MAX, HeaderLimitReader};
use crate::error::ImageErrorKind;
use crate::layer_entry::normalize_path;
use crate::magic::StreamCompression;
use crate::manifest::{
    DOCUMENT_MAX, DockerArchiveEntry, ImageDocument, Platform, digest_of, filter_by_tag,
    is_ambiguous, select_for_platform,
};
use crate::name::{LocalImage, LocalImageFormat};

/// Maximum number of entries in an image archive.
const ENTRIES_MAX: usize = 100_000;

/// Maximum length of a chain of symlinks or hard links in an image archive.
const LINKS_MAX: usize = 8;

/// Maximum nesting depth of image indexes.
const INDEXES_MAX: usize = 3;

/// A directory or archive that contains images.
#[derive(Debug)]
pub(super) struct LocalImageSource {
    display_path: String,
    format: LocalImageFormat,
    files: LocalImageFiles,
}

#[derive(Debug)]
enum LocalImageFiles {
    Directory(PathBuf),
    Archive(Arc<File>, BTreeMap<PathBuf, ImageArchiveEntry>),
}

/// An entry of an image archive.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ImageArchiveEntry {
    Bytes { offset: u64, size: u64 },
    Link(PathBuf),
}

/// A reader of a byte range in a file. Uses `pread`, so that several readers can share the file.
#[derive(Debug)]
pub(super) struct FileRangeReader {
    file: Arc<File>,
    offset: u64,
    remaining: u64,
}

impl FileRangeReader {
    /// Returns a reader of the whole file.
    pub(super) fn from_file(file: File) -> io::Result<Self> {
        let remaining = file.metadata()?.len();
        let file = Arc::new(file);
        Ok(Self {
            file,
            offset: 0,
            remaining,
        })
    }
}

impl Read for FileRangeReader {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let max = usize::try_from(self.remaining)
            .unwrap_or(usize::MAX)
            .min(to.len());
        let count = self.file.read_at(&mut to[..max], self.offset)?;
        self.offset += count as u64;
        self.remaining -= count as u64;
        Ok(count)
    }
}

impl LocalImageSource {
    /// Opens the directory or archive that an image reference names.
    pub(super) fn open(local: &LocalImage) -> Result<Self, ImageErrorKind> {
        let display_path = local.path.display().to_string();
        let unread = |error: io::Error| {
            if error.kind() == ErrorKind::NotFound {
                ImageErrorKind::NotFound {
                    at: display_path.clone(),
                }
            } else {
                ImageErrorKind::Host(format!("the agent cannot read {display_path}: {error}"))
            }
        };
        let found = fs::metadata(&local.path).map_err(unread)?;
        let files = match local.format {
            LocalImageFormat::Layout if found.is_dir() => {
                LocalImageFiles::Directory(local.path.clone())
            }
            LocalImageFormat::Layout => {
                return Err(ImageErrorKind::InvalidName(format!(
                    "{display_path} is not a directory; for an archive use oci-archive: or \
                     docker-archive:"
                )));
            }
            LocalImageFormat::OciArchive | LocalImageFormat::DockerArchive if found.is_file() => {
                let file = File::open(&local.path).map_err(unread)?;
                let mut start = [0; 6];
                let count = file.read_at(&mut start, 0).map_err(unread)?;
                if StreamCompression::detect(&start[..count]) != StreamCompression::Plain {
                    return Err(ImageErrorKind::InvalidName(format!(
                        "{display_path} is compressed; decompress it to a plain tar archive first"
                    )));
                }
                let members = index_archive(&file).map_err(|error| {
                    ImageErrorKind::Malformed(format!(
                        "{display_path} is not a valid tar archive: {error}"
                    ))
                })?;
                LocalImageFiles::Archive(Arc::new(file), members)
            }
            LocalImageFormat::OciArchive | LocalImageFormat::DockerArchive => {
                return Err(ImageErrorKind::InvalidName(format!(
                    "{display_path} is not a file; for a directory use oci:"
                )));
            }
        };
        Ok(Self {
            display_path,
            format: local.format,
            files,
        })
    }

    /// Resolves an image by tag and platform.
    pub(super) fn resolve(
        self,
        tag: Option<&str>,
        platform: &Platform,
    ) -> Result<ResolvedImage, ImageErrorKind> {
        let found = match self.format {
            LocalImageFormat::DockerArchive => self.read_docker_archive(tag)?,
            LocalImageFormat::Layout | LocalImageFormat::OciArchive => {
                self.read_oci_layout(tag, platform)?
            }
        };
        Arc::new(self).image(found, platform)
    }

    /// Returns the image with this config and these paths of layers.
    fn image(
        self: &Arc<Self>,
        (bytes, layers): (Vec<u8>, Vec<String>),
        platform: &Platform,
    ) -> Result<ResolvedImage, ImageErrorKind> {
        let mut files = Vec::new();
        for name in layers {
            let size = self.open_file(&name)?.remaining;
            files.push((name, size));
        }
        let origin = LayerOrigin::Local(Arc::clone(self), files);
        ResolvedImage::new(bytes, Some(platform), None, origin)
    }

    /// Opens a file in the directory or archive.
    pub(super) fn open_file(&self, name: &str) -> Result<FileRangeReader, ImageErrorKind> {
        let found = match &self.files {
            LocalImageFiles::Directory(dir) => open(&dir.join(name)),
            LocalImageFiles::Archive(file, members) => {
                locate(members, name).map(|(offset, remaining)| FileRangeReader {
                    file: Arc::clone(file),
                    offset,
                    remaining,
                })
            }
        };
        found.map_err(|error| {
            let shown = &self.display_path;
            ImageErrorKind::Malformed(format!("cannot read {name} in {shown}: {error}"))
        })
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, ImageErrorKind> {
        let part = self.open_file(name)?;
        if part.remaining > DOCUMENT_MAX {
            return Err(ImageErrorKind::Malformed(format!(
                "its file {name} is larger than {DOCUMENT_MAX} bytes"
            )));
        }
        let mut bytes = Vec::new();
        let read = part.take(DOCUMENT_MAX).read_to_end(&mut bytes);
        read.map_err(ImageErrorKind::host("read it"))?;
        Ok(bytes)
    }

    /// Returns the config and layer paths of an image in a `docker save` archive.
    fn read_docker_archive(
        &self,
        tag: Option<&str>,
    ) -> Result<(Vec<u8>, Vec<String>), ImageErrorKind> {
        let list = self.docker_entries()?;
        let fits = |image: &DockerArchiveEntry| tag.is_none_or(|tag| image.is_named(tag));
        let found = self.single_image(list.into_iter().filter(fits).collect())?;
        Ok((self.read(&found.config)?, found.layers.unwrap_or_default()))
    }

    fn docker_entries(&self) -> Result<Vec<DockerArchiveEntry>, ImageErrorKind> {
        codec::from_slice(&self.read("manifest.json")?).map_err(|error| {
            ImageErrorKind::Malformed(format!("its manifest.json cannot be read: {error}"))
        })
    }

    /// Returns the config and layer paths of an image in an OCI layout.
    fn read_oci_layout(
        &self,
        tag: Option<&str>,
        platform: &Platform,
    ) -> Result<(Vec<u8>, Vec<String>), ImageErrorKind> {
        let mut document = ImageDocument::parse(&self.read("index.json")?)?;
        if let ImageDocument::Index(images) = document {
            document = self.select_document(&filter_by_tag(images, tag), platform)?;
        }
        self.read_oci_image(document, platform)
    }

    /// Reads the entry of the top-level index, which may also list one image per platform.
    fn select_document(
        &self,
        images: &[Descriptor],
        platform: &Platform,
    ) -> Result<ImageDocument, ImageErrorKind> {
        match images {
            [] => Err(self.not_found_error()),
            [one] => self.read_document(one),
            several if is_ambiguous(several) => Err(self.ambiguous_error(several.len())),
            several => self.read_document(select_for_platform(several, platform)?),
        }
    }

    /// Follows nested indexes, and returns the image's config and layer paths.
    fn read_oci_image(
        &self,
        mut document: ImageDocument,
        platform: &Platform,
    ) -> Result<(Vec<u8>, Vec<String>), ImageErrorKind> {
        for _ in 0..INDEXES_MAX {
            match document {
                ImageDocument::Manifest { config, layers } => {
                    let bytes = self.read(&blob_path(&config))?;
                    verify_digest("its configuration", &bytes, &config)?;
                    let layers = layers.iter().map(|layer| Ok(blob_path(&digest_of(layer)?)));
                    return Ok((bytes, layers.collect::<Result<_, ImageErrorKind>>()?));
                }
                ImageDocument::Index(images) => {
                    document = self.read_document(select_for_platform(&images, platform)?)?
                }
            }
        }
        Err(ImageErrorKind::Malformed(
            "its image indexes are nested too deeply".to_owned(),
        ))
    }

    fn read_document(&self, entry: &Descriptor) -> Result<ImageDocument, ImageErrorKind> {
        let digest = digest_of(entry)?;
        let bytes = self.read(&blob_path(&digest))?;
        verify_digest("its manifest", &bytes, &digest)?;
        ImageDocument::parse(&bytes)
    }

    fn single_image(
        &self,
        mut images: Vec<DockerArchiveEntry>,
    ) -> Result<DockerArchiveEntry, ImageErrorKind> {
        match images.len() {
            0 | 1 => images.pop().ok_or_else(|| self.not_found_error()),
            count => Err(self.ambiguous_error(count)),
        }
    }

    fn ambiguous_error(&self, count: usize) -> ImageErrorKind {
        let shown = &self.display_path;
        ImageErrorKind::InvalidName(format!(
            "{shown} contains {count} images; append :NAME to select one"
        ))
    }

    fn not_found_error(&self) -> ImageErrorKind {
        ImageErrorKind::NotFound {
            at: self.display_path.clone(),
        }
    }
}

/// Returns the path of a blob in an OCI layout.
fn blob_path(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

/// Opens a regular file. Rejects pipes and devices, which may never reach EOF.
fn open(path: &Path) -> io::Result<FileRangeReader> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    FileRangeReader::from_file(File::open(path)?)
}

/// Returns the offset and length of an archive entry, following links.
fn locate(members: &BTreeMap<PathBuf, ImageArchiveEntry>, name: &str) -> io::Result<(u64, u64)> {
    let mut path = normalize_path(Path::new(name)).map_err(io::Error::other)?;
    for _ in 0..LINKS_MAX {
        match members.get(&path) {
            Some(ImageArchiveEntry::Bytes { offset, size }) => return Ok((*offset, *size)),
            Some(ImageArchiveEntry::Link(to)) => path.clone_from(to),
            None => break,
        }
    }
    Err(ErrorKind::NotFound.into())
}

/// Indexes the entries of an archive without reading their contents.
fn index_archive(file: &File) -> io::Result<BTreeMap<PathBuf, ImageArchiveEntry>> {
    let left = Rc::new(Cell::new(Some(HEADER_BYTES_MAX)));
    let mut archive = Archive::new(HeaderLimitReader {
        inner: file.try_clone()?,
        remaining: Rc::clone(&left),
    });
    let mut found = BTreeMap::new();
    let length = file.metadata()?.len();
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        if entry.raw_file_position().saturating_add(entry.size()) > length {
            return Err(io::Error::other(format!(
                "it ends early, after {length} bytes"
            )));
        }
        left.set(Some(HEADER_BYTES_MAX));
        let kind = entry.header().entry_type();
        let path = normalize_path(&entry.path()?).map_err(io::Error::other)?;
        let stored = match entry.link_name()? {
            Some(to) if kind.is_hard_link() => {
                ImageArchiveEntry::Link(normalize_path(&to).map_err(io::Error::other)?)
            }
            Some(to) if kind.is_symlink() => {
                let dir = path.parent().unwrap_or(&path);
                ImageArchiveEntry::Link(normalize_path(&dir.join(to)).map_err(io::Error::other)?)
            }
            Some(_) | None => ImageArchiveEntry::Bytes {
                offset: entry.raw_file_position(),
                size: entry.size(),
            },
        };
        found.insert(path, stored);
        if found.len() > ENTRIES_MAX {
            return Err(io::Error::other("it has too many files"));
        }
    }
    Ok(found)
}
