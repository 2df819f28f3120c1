#!/bin/bash
# srun passes its standard input on, so the first loop ends after one line.
while read -r sample; do srun sh -c 'cat > /dev/null; echo "$0"' "$sample"; done < inputs/samples.txt > first
while read -r sample; do srun echo "$sample" < /dev/null; done < inputs/samples.txt > second
