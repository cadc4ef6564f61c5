perun_library(raft_log . common_base PkgConfig::RAFT PkgConfig::UV PkgConfig::SSL PkgConfig::CRYPTO)
