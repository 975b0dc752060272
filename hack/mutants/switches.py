"""Import source files with a switch around each condition, so that a forked process can disable one of them."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterable, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType

from hack.mutants.conditions import SWITCH, Mutant, instrument


class Switches:
    """The mutants of some files, and the import hook that loads these files with their switches."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self.mutants: list[Mutant] = []
        self._code: dict[Path, CodeType] = {}
        for path in paths:
            tree, mutants = instrument(path.read_text(encoding="utf-8"), str(path), len(self.mutants))
            self.mutants += mutants
            self._code[path.resolve()] = compile(tree, path.resolve(), "exec")
        #: The number of the condition that is disabled in this process.
        self.disabled: int | None = None
        self._reached: set[int] = set()
        #: The conditions that a mutant would change in the current call of a pure function, or None outside of one.
        self._in_call: set[int] | None = None

    def install(self) -> None:
        """Add the import hook. It has no effect on a module that is already imported."""
        sys.meta_path.insert(0, self)

    def take_reached(self) -> list[int]:
        """Return the mutants that would have changed their condition, or its pure function, since the last call."""
        reached = sorted(self._reached)
        self._reached.clear()
        return reached

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        """Return the instrumented module, or None for any other module."""
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None or Path(spec.origin).resolve() not in self._code:
            return None
        spec.loader = _Loader(name, spec.origin, self._code[Path(spec.origin).resolve()], self)
        return spec

    def __call__(self, number: int, value: object) -> object:
        """Return the value that the instrumented code uses for a condition."""
        replacement = self.mutants[number].replacement
        if self._in_call is not None and value is not replacement:
            self._in_call.add(number)
        elif bool(value) != replacement:
            self._reached.add(number)
        return replacement if number == self.disabled else value

    def pure(self, function: Callable[..., object]) -> Callable[..., object]:
        """Decorate a pure function, so that a call reaches only the mutants that change its result.

        Most changes of a condition have no effect on the result. Repeating the call with each mutant shows that in
        microseconds, while repeating a sequence takes seconds.
        """

        @functools.wraps(function)
        def call(*arguments: object, **keywords: object) -> object:
            if self.disabled is not None or self._in_call is not None:
                return function(*arguments, **keywords)
            repeat = functools.partial(function, *arguments, **keywords)
            self._in_call = set()
            try:
                result = repeat()
                candidates = self._in_call - self._reached
                self._reached.update(one for one in candidates if self._changes(one, repeat, result))
                return result
            except Exception:
                self._reached |= self._in_call
                raise
            finally:
                self._in_call = None

        return call

    def cached(self, function: Callable[[object], object]) -> Callable[[object], object]:
        """Decorate a cached property. A repeated call of its pure caller does not run it, so it is judged by itself."""
        pure = self.pure(function)

        @functools.wraps(function)
        def call(instance: object) -> object:
            in_caller = self._in_call
            if self.disabled is None:
                self._in_call = None
            try:
                return pure(instance)
            finally:
                self._in_call = in_caller

        return call

    def _changes(self, number: int, repeat: Callable[[], object], result: object) -> bool:
        self.disabled = number
        try:
            return repeat() != result
        except Exception:  # noqa: BLE001
            return True
        finally:
            self.disabled = None


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, code: CodeType, switches: Switches) -> None:
        super().__init__(name, path)
        self._code = code
        self._switches = switches

    def exec_module(self, module: ModuleType) -> None:
        setattr(module, SWITCH, self._switches)
        exec(self._code, vars(module))
