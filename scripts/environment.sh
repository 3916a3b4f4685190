# Sourced by the other scripts: `prepare_environment` creates the virtual environment .venv of this checkout, or
# reuses it if it is up to date. Sets $root and $venv. PYTHON overrides the interpreter.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
venv=$root/.venv
unset PYTHONDONTWRITEBYTECODE # otherwise every process compiles what it imports again

find_python() {
    local candidate
    # A distribution's Python is optimized. A default build, such as pyenv's, takes a fifth longer for the tests.
    local system=/usr/bin/python3
    "$system" -c 'import ensurepip' 2>/dev/null || system=python3
    for candidate in "${PYTHON:-$system}" python3 python3.14 python3.13 python3.12 python3.11; do
        if "$candidate" -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' 2>/dev/null; then
            command -v "$candidate"
            return
        fi
    done
    echo "Python 3.11 to 3.14 is needed, and ${PYTHON:-python3} is $("${PYTHON:-python3}" --version 2>&1 || true)." >&2
    echo "Install one, or name it: PYTHON=/path/to/python3 $0" >&2
    return 1
}

prepare_environment() {
    local python wanted
    python=$(find_python)
    wanted="$root $("$python" --version) $(cksum <"$root/pyproject.toml")"
    if [[ -x $venv/bin/python && $(cat "$venv/prepared" 2>/dev/null) == "$wanted" ]]; then
        return
    fi
    echo "Preparing $venv (once; a minute or two) ..." >&2
    if ! "$python" -m venv --clear "$venv"; then
        echo "$python cannot make virtual environments; on Debian and Ubuntu: apt install python3-venv" >&2
        return 1
    fi
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --editable \
        "$root[test,demo]" >&2
    echo "$wanted" >"$venv/prepared"
}
