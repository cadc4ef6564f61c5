perun_library(raft_log . common_net libraft)
