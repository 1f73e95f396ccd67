"""The files and variables with which MinIO starts mean the same to `storectl server`."""

import ssl

import pytest

from cluster.base.errors import ConfigError
from ext.minio.launch.certificates import read_certs_dir
from ext.minio.launch.root_user import translate_root
from ext.minio.launch.variables import Variables
from tests.support.certificates import make_minio_files

IMAGE = {
    "MINIO_ACCESS_KEY_FILE": "access_key",
    "MINIO_SECRET_KEY_FILE": "secret_key",
    "MINIO_ROOT_USER_FILE": "access_key",
    "MINIO_ROOT_PASSWORD_FILE": "secret_key",
    "MINIO_CONFIG_ENV_FILE": "config.env",
}


@pytest.mark.parametrize(
    ("given", "secret"),
    [
        ({"MINIO_ROOT_USER": "ann", "MINIO_ROOT_PASSWORD": "hush-hush"}, "hush-hush"),
        ({"MINIO_ACCESS_KEY": "ann", "MINIO_SECRET_KEY": "hush-hush"}, "hush-hush"),
        ({}, None),
    ],
)
def test_the_files_that_minios_image_names_need_not_exist(given, secret):
    translated = translate_root(Variables(IMAGE | given), allow_well_known=False)
    assert translated.get("STORECTL_ROOT_SECRET_KEY") == secret


def test_the_environment_file_may_come_from_windows_and_have_any_id(tmp_path):
    file = tmp_path / "config.env"
    file.write_bytes('\ufeffA_photo-app=on \r\n# B=1\r\n\r\nexport\tC_a.b = "x=y"\r\n'.encode())
    given = {"MINIO_CONFIG_ENV_FILE": str(file)}
    assert Variables(given).environment == given | {"A_photo-app": "on", "C_a.b": "x=y"}


def test_a_damaged_authority_is_named_and_the_others_are_trusted(tmp_path):
    make_minio_files(tmp_path, "s3.test")
    good = (tmp_path / "public.crt").read_text()
    (tmp_path / "CAs").mkdir()
    (tmp_path / "CAs/damaged.crt").write_text(good.replace("MII", "AAA", 1))
    (tmp_path / "CAs/good.crt").write_text(good)
    certificates = read_certs_dir(tmp_path, is_named=True)
    assert [event.name for event in certificates.unused] == [str(tmp_path / "CAs/damaged.crt")]
    context = ssl.create_default_context(cadata=certificates.authorities.decode())
    assert context.cert_store_stats()["x509"] == 1


@pytest.mark.parametrize("name", ["", "public.crt", "CAs"])
@pytest.mark.parametrize("is_named", [False, True])
def test_certificates_that_cannot_be_reached_do_not_turn_https_off(tmp_path, name, is_named):
    looping = tmp_path / "certs" / name
    looping.parent.mkdir(exist_ok=True)
    looping.symlink_to(looping)
    with pytest.raises(ConfigError, match="the certificates cannot be read"):
        read_certs_dir(tmp_path / "certs", is_named=is_named)


@pytest.mark.parametrize("names", [["certs/public.crt", "certs/private.key"], ["certs"], [""]])
def test_dangling_links_do_not_turn_https_off(tmp_path, names):
    for name in names:
        link = tmp_path / ".minio" / name
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(tmp_path / "not-mounted")
    with pytest.raises(ConfigError, match="is a link to"):
        read_certs_dir(tmp_path / ".minio/certs", is_named=False)
