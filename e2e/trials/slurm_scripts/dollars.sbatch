#!/bin/bash
#SBATCH --time=10
A=shell
echo '$$ $(A) $$(A) $(HOME)' "$(echo "$A")" "$AWKWARD" > literal
[ "$$" -gt 0 ] && echo "a process id" >> literal
