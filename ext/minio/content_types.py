"""Derives a media type from the ending of a key, as MinIO does for an object that has none.

The machine's own table is not used, so that all nodes agree.
"""

import mimetypes

_OFFICE = "application/vnd.openxmlformats-officedocument"
_OPEN_DOCUMENT = "application/vnd.oasis.opendocument"
_UNREGISTERED, _REGISTERED = mimetypes.MimeTypes().types_map
# MinIO's answers for the common endings that Python lacks, or for which it has another type.
MINIO_CONTENT_TYPES = {
    ".3gp": "video/3gpp",
    ".7z": "application/x-7z-compressed",
    ".aac": "audio/x-aac",
    ".ai": "application/postscript",
    ".apk": "application/vnd.android.package-archive",
    ".avi": "video/x-msvideo",
    ".bmp": "image/x-ms-bmp",
    ".bz2": "application/x-bzip2",
    ".docx": f"{_OFFICE}.wordprocessingml.document",
    ".epub": "application/epub+zip",
    ".exe": "application/x-msdownload",
    ".flac": "audio/x-flac",
    ".flv": "video/x-flv",
    ".geojson": "application/geo+json",
    ".glb": "model/gltf-binary",
    ".gltf": "model/gltf+json",
    ".gpx": "application/gpx+xml",
    ".gz": "application/gzip",
    ".ico": "image/x-icon",
    ".ics": "text/calendar",
    ".jar": "application/java-archive",
    ".js": "text/javascript",
    ".log": "text/plain",
    ".m4a": "audio/x-m4a",
    ".m4v": "video/x-m4v",
    ".map": "application/json",
    ".md": "text/markdown",
    ".mjs": "text/javascript",
    ".mkv": "video/x-matroska",
    ".mpd": "application/dash+xml",
    ".odp": f"{_OPEN_DOCUMENT}.presentation",
    ".ods": f"{_OPEN_DOCUMENT}.spreadsheet",
    ".odt": f"{_OPEN_DOCUMENT}.text",
    ".oga": "audio/ogg",
    ".ogg": "audio/ogg",
    ".ogv": "video/ogg",
    ".opus": "audio/ogg",
    ".otf": "font/otf",
    ".pptx": f"{_OFFICE}.presentationml.presentation",
    ".psd": "image/vnd.adobe.photoshop",
    ".rar": "application/x-rar-compressed",
    ".rtf": "text/rtf",
    ".sql": "application/x-sql",
    ".srt": "application/x-subrip",
    ".toml": "application/toml",
    ".ts": "video/mp2t",
    ".ttf": "font/ttf",
    ".wav": "audio/x-wav",
    ".wmv": "video/x-ms-wmv",
    ".woff": "font/woff",
    ".woff2": "font/woff2",
    ".xlsx": f"{_OFFICE}.spreadsheetml.sheet",
    ".xz": "application/x-xz",
    ".yaml": "text/yaml",
    ".yml": "text/yaml",
}
_TYPES = _UNREGISTERED | _REGISTERED | MINIO_CONTENT_TYPES


def content_type_of(key: str) -> str:
    """Returns the media type for the last ending of a key, in any case, or application/octet-stream."""
    _, dot, ending = key.rpartition(".")
    return _TYPES.get(dot + ending.lower(), "application/octet-stream")
