"""``captf module``: for the authors of modules, without a cluster and without Docker."""

from __future__ import annotations

import fnmatch
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from captf_controllers.authoring import AuthoringError

if TYPE_CHECKING:
    from captf_controllers.api.kinds import Role

FOLDER = click.Path(exists=True, file_okay=False, path_type=Path)
FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_directory = click.argument("directory", type=FOLDER, metavar="DIR")
_providers = click.option(
    "--providers", type=FOLDER, help="A mirror to take the providers from, in place of an init."
)
_role = click.option(
    "--role",
    type=click.Choice(["cluster", "machine", "machinepool"]),
    help="Told by the variables and outputs when not given.",
)


@contextmanager
def _plain_errors() -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        raise click.ClickException(
            f"captf module needs {error.name}: run pip install '.[dev,module]' in a checkout of CAPTF"
        ) from None
    except (AuthoringError, OSError) as error:
        raise click.ClickException(str(error)) from None


def _checked(directory: Path, role: Role | None, *, err: bool) -> Role:
    from captf_controllers.authoring.check import Check, role_of
    from captf_controllers.authoring.source import read_module

    source = read_module(directory)
    role = role or role_of(source)
    findings = Check(source, role).findings()
    for finding in findings:
        click.echo(finding, err=err)
    if any(finding.severity == "error" for finding in findings):
        raise AuthoringError(f"{directory} breaks the contract of a {role} module")
    return role


@click.group()
def module() -> None:
    """Check a module against the contract, try it, and build its image."""


@module.command(short_help="Say where a module breaks the contract.")
@_directory
@_role
@click.option("--runtime", help="Also check that this program, a name or a path, starts without a libc.")
@_plain_errors()
def check(directory: Path, role: Role | None, runtime: str | None) -> None:
    """Say by file and line where a module breaks the contract. Runs nothing; warnings leave the exit status 0."""
    role = _checked(directory, role, err=False)
    if runtime:
        from captf_controllers.authoring.contents import architecture_of, find_runtime

        architecture_of(find_runtime(runtime))
    click.echo(f"{directory}: no errors as a {role} module")


@module.command(short_help="Build the image of a module, and save or push it.")
@_directory
@click.option("--tag", required=True, metavar="REF", help="Name of the image: registry/repository:tag.")
@click.option(
    "-o", "--output", type=click.Path(path_type=Path), help="A folder, or an archive that ends in .tar."
)
@click.option("--push", is_flag=True, help="Push it, with the credentials of docker login.")
@click.option("--plain-http", is_flag=True, help="The registry has no TLS; localhost needs no such word.")
@_role
@click.option("--runtime", multiple=True, help="terraform, tofu or a path; one for each platform.")
@click.option(
    "--platform", multiple=True, help="linux/amd64, linux/arm64 or both; else those of the runtimes."
)
@_providers
@click.option("--no-check", is_flag=True, help="Build whatever the check would say; needs --role.")
@_plain_errors()
def build(
    directory: Path,
    tag: str,
    output: Path | None,
    push: bool,
    plain_http: bool,
    role: Role | None,
    runtime: tuple[str, ...],
    platform: tuple[str, ...],
    providers: Path | None,
    no_check: bool,
) -> None:
    """Check a module and build its image, with runtime, certificates and providers. Prints REF@DIGEST."""
    from captf_controllers.api.images import is_image_reference, is_registry
    from captf_controllers.authoring import contents, image
    from captf_controllers.authoring.push import push as push_layout

    if not is_image_reference(tag) or "@" in tag or not ("/" in tag and is_registry(tag.partition("/")[0])):
        raise click.UsageError("--tag must be registry/repository:tag, the repository in lower case")
    if not (output or push):
        raise click.UsageError("say where the image goes: --output, --push or both")
    if output and any(output.glob("*")) and not (output / "oci-layout").exists():
        raise click.UsageError(f"--output {output} holds other files: name a new folder")
    platforms = {each.strip() for listed in platform for each in listed.split(",")}
    if platforms - {"linux/amd64", "linux/arm64"}:
        raise click.UsageError("--platform must be linux/amd64, linux/arm64 or both with a comma")
    if not no_check:
        role = _checked(directory, role, err=True)
    elif role is None:
        raise click.UsageError("--no-check needs --role")
    programs = contents.runtimes_for([each.removeprefix("linux/") for each in platforms], runtime)
    with TemporaryDirectory() as scratch:
        layout, files = Path(scratch, "layout"), Path(scratch, "module")
        copy = files / "captf/module"
        contents.copy_module(directory, copy, output, lambda path: click.echo(f"left out: {path}", err=True))
        roots = {}
        for architecture, program in programs.items():
            base, plugins = Path(scratch, architecture, "runtime"), Path(scratch, architecture, "providers")
            roots[architecture] = base, plugins, files
            contents.copy_runtime(program, base)
            if providers:
                contents.copy_providers(providers, plugins / "captf/providers", architecture)
            else:
                contents.install_providers(program, copy, plugins / "captf/providers", architecture)
        digest = image.write_layout(layout, roots, tag, role)
        if output and output.suffix == ".tar":
            output.parent.mkdir(parents=True, exist_ok=True)
            image.write_archive(layout, output)
        elif output:
            (output / "manifest.json").unlink(missing_ok=True)  # of an earlier image; an index has none
            shutil.copytree(layout, output, dirs_exist_ok=True)
        if push:
            push_layout(layout, tag, plain_http=plain_http)
    click.echo(f"{tag}@{digest}")


@module.command("try", short_help="Apply modules, show what CAPTF publishes, and destroy them.")
@click.argument("directories", type=FOLDER, metavar="DIR...", nargs=-1, required=True)
@click.option(
    "--var", multiple=True, metavar="NAME=VALUE", help="A variable, for each module that declares it."
)
@click.option("--var-file", type=FILE, help="Variables in YAML or JSON, as in spec.variables.")
@click.option(
    "--env", multiple=True, metavar="NAME", help="What modules get of your environment, like 'AWS_*'."
)
@click.option("--bootstrap-data", type=FILE, help="A cloud-config in place of an empty one.")
@click.option("--control-plane", is_flag=True, help="Make the machine one of the control plane.")
@click.option("--keep", is_flag=True, help="Wait for Ctrl-C before the destroy.")
@click.option("--runtime", default="", help="terraform, tofu or a path.")
@_providers
@_plain_errors()
def try_(
    directories: tuple[Path, ...],
    var: tuple[str, ...],
    var_file: Path | None,
    env: tuple[str, ...],
    bootstrap_data: Path | None,
    control_plane: bool,
    keep: bool,
    runtime: str,
    providers: Path | None,
) -> None:
    """Apply a module of each role on a Kubernetes of its own, show what CAPTF publishes, and destroy all.

    It builds for real and does not ask. The state of what cannot be destroyed is kept.
    """
    from captf_controllers.authoring.source import read_module
    from captf_controllers.authoring.trial import trial
    from captf_controllers.authoring.variables import read_values, share_out
    from captf_controllers.tour.stage import find_runtime
    from captf_runtime.testing.programs import ProgramMissing

    modules = {_checked(directory, None, err=True): directory for directory in directories}
    if len(modules) < len(directories):
        raise click.UsageError("two modules have the same role: give one of each at most")
    if not all("=" in each for each in var):
        raise click.UsageError("--var must be NAME=VALUE")
    variables = share_out(
        {role: read_module(directory) for role, directory in modules.items()},
        read_values(var_file) if var_file else {},
        dict(each.split("=", 1) for each in var),
    )
    environment: dict[str, str] = {}
    for pattern in env:
        if not (found := fnmatch.filter(os.environ, pattern)):
            raise click.UsageError(
                f"--env takes a name of your environment: export {pattern.split('=')[0]} first"
            )
        environment |= {name: os.environ[name] for name in found}
    try:
        data = bootstrap_data.read_text("utf-8-sig") if bootstrap_data else "#cloud-config\n{}\n"
    except UnicodeError:
        data = ""
    if not data:
        raise click.UsageError("--bootstrap-data must hold text in UTF-8")
    variables.setdefault("cluster", {})
    try:
        with trial(find_runtime(runtime), modules, providers, environment) as running:
            for role in sorted(variables):
                running.apply(role, variables[role], data, control_plane=control_plane)
            if keep:
                running.keep()
    except ProgramMissing as error:
        raise AuthoringError(str(error)) from None
    except KeyboardInterrupt:
        raise click.exceptions.Exit(130) from None
