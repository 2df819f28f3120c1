#!/bin/bash
(sleep 3; touch late) &
srun sh -c 'sleep 3; touch late-step' 2> /dev/null &
echo finished
