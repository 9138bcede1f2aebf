# shellcheck shell=bash
# Sets `tools` to the directory of installed programs. tests/kit/src/programs.rs follows the same rule.
# shellcheck disable=SC2034
tools=$(realpath --canonicalize-missing "${KVD_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/kvd-tests}")
